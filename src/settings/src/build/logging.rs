// SPDX-License-Identifier: Apache-2.0
//! Settings of the log: level, format, outputs and rotation.

use super::{Builder, to};
use crate::choices::{LogFormat, LogOutput};
use crate::value::{Level, Value};
use crate::{LogSettings, Rotation};

impl Builder<'_> {
    pub(super) fn log(&mut self) -> LogSettings {
        let values = self.values;
        let of_format = values
            .choice("log.format")
            .filter(|_| values.named("log.format").is_some() && !values.overrides_file("log.env"));
        let format = of_format.or_else(|| values.choice("log.env"));
        let format = LogFormat::nth(format.unwrap_or_default());
        let names = ["log.filename", "log.info-file", "log.error-file"];
        let files = names.map(|name| values.path(name));
        let named_a_file = files.iter().any(Option::is_some);
        let output = match values.choice("log.output").map(LogOutput::nth) {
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
        let [file, info_file, error_file] =
            files.map(|file| file.filter(|_| output != LogOutput::Console));
        let level = match values.value("log.level") {
            _ if !values.bool("log.enable") => Level::Off,
            Value::Level(level) => level,
            _ => Level::Info,
        };
        LogSettings {
            level,
            format,
            console: output != LogOutput::File,
            file,
            info_file,
            error_file,
            rotation: Rotation {
                size_bytes: values.number("log.maxsize").unwrap_or_default() << 20,
                age_max: values.duration("log.max-age").filter(|age| !age.is_zero()),
                backups_max: values.above_zero("log.max-backups").map(to),
                compress: values.bool("log.compress"),
            },
        }
    }
}
