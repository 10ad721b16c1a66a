// SPDX-License-Identifier: Apache-2.0
//! Settings of the log: level, format, outputs and rotation.

use super::Builder;
use crate::LogSettings;
use crate::choices::LogOutput;
use crate::value::Level;
use crate::view::View;

impl Builder<'_> {
    pub(super) fn log(&mut self) -> LogSettings {
        let values = self.values;
        let mut log = LogSettings::read(values);
        if !values.bool("log.enable") {
            log.level = Level::Off;
        }
        if (values.named("log.format").is_none() || values.overrides_file("log.env"))
            && let Some(format) = values.get("log.env")
        {
            log.format = format;
        }
        let names = ["log.filename", "log.info-file", "log.error-file"];
        let named_a_file = names.iter().any(|name| values.path(name).is_some());
        let output = match values.get("log.output") {
            Some(LogOutput::Console) if names.iter().any(|name| values.overrides_file(name)) => {
                LogOutput::Both
            }
            Some(output) => output,
            None if named_a_file => LogOutput::Both,
            None => LogOutput::Console,
        };
        let output = match values.named("log.output") {
            Some(named) if output != LogOutput::Console && !named_a_file => {
                self.warn(format!(
                    "{}: log.filename is not set, so the log goes to the console",
                    named.origin
                ));
                LogOutput::Console
            }
            _ => output,
        };
        if output == LogOutput::Console {
            (log.file, log.info_file, log.error_file) = (None, None, None);
        }
        log.console = output != LogOutput::File;
        log
    }
}
