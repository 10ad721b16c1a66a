// SPDX-License-Identifier: Apache-2.0
//! The public items that other crates define. Each is named, so that nothing else of those crates becomes public.

/// Parses the command line.
pub mod args {
    pub use corqtt_settings::args::{
        Args, ClusterCommand, STORE_HELP, StoreCommand, UsageError, parse,
    };
}

/// `--check`: validates the settings, and prints what would run with them.
pub mod check {
    pub use corqtt_cli::check::{report, report_extended};
}

/// The log.
pub mod logging {
    pub use corqtt_platform::logging::{LogError, LogHandle, log_panics, start};
}

/// Notifications to systemd.
pub mod notify {
    pub use corqtt_platform::notify::Notifier;
}

/// The results of a reload.
pub mod reload {
    pub use corqtt_settings::reload::{Outcome, settings};
}

/// The settings, from flags, variables and a file.
pub mod settings {
    pub use corqtt_settings::{
        Address, AuthSettings, AuthSource, AuthWay, BridgeSettings, BridgeWay, Capabilities,
        CertificateUser, Cidr, ClusterSettings, Compatibilities, DashboardSettings,
        ExtendedSettings, GroupStrategy, Host, HttpSettings, Leave, Level, Limit, LimitSettings,
        LinkTlsSettings, ListenerSettings, ListenerSocket, LogFormat, LogSettings, LoginSettings,
        MinorityPublish, NamedSetting, Notice, OutboxFull, Problem, QueueFull, RaftBootstrap,
        RedisSettings, RedisTlsSettings, Rotation, Runtime, Secret, SentinelSettings, Settings,
        SettingsError, SharedSettings, StorageSettings, StorageSync, StorageWay, StoredQueueLimits,
        TlsSettings, TlsVersion, help, manual, reference,
    };
    #[expect(deprecated, reason = "the paths of release 0.2.0")]
    pub use corqtt_settings::{Missing, Part, Parts};

    /// Reads the files that the settings name.
    pub mod side_file {
        pub use corqtt_settings::side_file::{Block, Field, parse, read, read_bytes, read_text};
    }
}

/// Simulates a cluster in one thread.
#[cfg(feature = "doubles")]
pub mod simulation {
    pub use corqtt_simulation::main;
}

/// Reads certificates and keys.
pub mod tls {
    pub use corqtt_tls::{identity, terms};
}

/// Builds the broker's components from the settings, connects them, and shuts them down.
pub mod wiring {
    pub use corqtt_embedded::wiring::{Broker, Edges, missing_here};
}
