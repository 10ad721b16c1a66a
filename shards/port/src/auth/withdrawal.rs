// SPDX-License-Identifier: Apache-2.0
//! The record that a publisher's delayed messages are void, because an operator has withdrawn its login.
//!
//! It is stored, replicated and backed up like a tenant. A release without withdrawals keeps it, and ignores it.
//!
//! ```text
//! NUL "t1" NUL NUL "w1" NUL kind letter [":" auth source] NUL tenant, "*" or nothing NUL stamp NUL name
//! ```

use crate::tenants::{RECORD_PREFIX, Record};

const VERSION_1: &str = "\0w1\0";
/// Longer names count by their beginning, so that the record fits an entry.
const NAME_BYTES_MAX: usize = 60_000;

/// Voids the delayed messages of a publisher whose ids have this stamp or an earlier one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Withdrawal {
    pub publisher: Publisher,
    pub stamp: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publisher {
    pub kind: NameKind,
    name: Box<str>,
    pub tenancy: Tenancy,
    /// The auth source in which the name is meant, empty for the default one. `None`: in any, as for a ban.
    pub source: Option<Box<str>>,
}

/// Which name of a client is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameKind {
    ClientId,
    /// Any user name that a client has sent, as for a ban.
    Username,
    /// A user name that a login has proved.
    ProvedUsername,
}

/// Where a name is meant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tenancy {
    Outside,
    Tenant(Box<str>),
    /// In every tenant, and outside them.
    Any,
}

impl Publisher {
    #[must_use]
    pub fn new(kind: NameKind, name: &str, tenancy: Tenancy) -> Self {
        Self {
            kind,
            name: Self::shorten(name).into(),
            tenancy,
            source: None,
        }
    }

    #[must_use]
    pub fn in_source(self, source: Option<&str>) -> Self {
        Self {
            source: source.map(Into::into),
            ..self
        }
    }

    #[must_use]
    pub const fn name(&self) -> &str {
        &self.name
    }

    /// The part of a client's name that is compared with [`Self::name`].
    #[must_use]
    pub fn shorten(name: &str) -> &str {
        &name[..name.floor_char_boundary(NAME_BYTES_MAX)]
    }
}

impl NameKind {
    const fn letter(self) -> &'static str {
        match self {
            Self::ClientId => "c",
            Self::Username => "u",
            Self::ProvedUsername => "p",
        }
    }
}

impl Tenancy {
    #[must_use]
    pub fn of(tenant: Option<&str>) -> Self {
        tenant.map_or(Self::Outside, |name| Self::Tenant(name.into()))
    }

    #[must_use]
    pub fn includes(&self, tenant: Option<&str>) -> bool {
        match self {
            Self::Outside => tenant.is_none(),
            Self::Tenant(name) => tenant == Some(name),
            Self::Any => true,
        }
    }
}

impl Record for Withdrawal {
    fn entry(&self) -> String {
        let (kind, name) = (self.publisher.kind.letter(), &self.publisher.name);
        let tenant = match &self.publisher.tenancy {
            Tenancy::Outside => "",
            Tenancy::Tenant(name) => name,
            Tenancy::Any => "*",
        };
        let (stamp, source) = (self.stamp, self.publisher.source.as_ref());
        let source = source.map(|name| format!(":{name}")).unwrap_or_default();
        format!("{RECORD_PREFIX}{VERSION_1}{kind}{source}\0{tenant}\0{stamp}\0{name}")
    }

    fn of_entry(entry: &str) -> Option<Self> {
        use NameKind::{ClientId, ProvedUsername, Username};
        let fields = entry.strip_prefix(RECORD_PREFIX)?.strip_prefix(VERSION_1)?;
        let mut fields = fields.splitn(4, '\0');
        let (letter, source) = fields.next()?.split_at_checked(1)?;
        let mut kinds = [ClientId, Username, ProvedUsername].into_iter();
        let kind = kinds.find(|kind| kind.letter() == letter)?;
        let tenancy = match fields.next()? {
            "" => Tenancy::Outside,
            "*" => Tenancy::Any,
            name => Tenancy::Tenant(name.into()),
        };
        Some(Self {
            stamp: fields.next()?.parse().ok()?,
            publisher: Publisher::new(kind, fields.next()?, tenancy)
                .in_source(source.strip_prefix(':')),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenants::{TenantRecord, TotalsRecord, is_record};

    #[test]
    fn version_1_is_read_and_written_and_is_no_other_record() {
        // as version 1 stores them, with `|` for U+0000; never edit these
        let acme = Tenancy::of(Some("acme"));
        for (stored, kind, tenancy, source) in [
            (
                "|t1||w1|c||17|ann",
                NameKind::ClientId,
                Tenancy::Outside,
                None,
            ),
            (
                "|t1||w1|p|*|17|ann",
                NameKind::ProvedUsername,
                Tenancy::Any,
                None,
            ),
            ("|t1||w1|u|acme|17|ann", NameKind::Username, acme, None),
            (
                "|t1||w1|c:||17|ann",
                NameKind::ClientId,
                Tenancy::Outside,
                Some(""),
            ),
            (
                "|t1||w1|p:staff|*|17|ann",
                NameKind::ProvedUsername,
                Tenancy::Any,
                Some("staff"),
            ),
        ] {
            let stored = stored.replace('|', "\0");
            let withdrawal = Withdrawal {
                publisher: Publisher::new(kind, "ann", tenancy).in_source(source),
                stamp: 17,
            };
            assert_eq!(withdrawal.entry(), stored);
            assert_eq!(Withdrawal::of_entry(&stored), Some(withdrawal));
            assert!(is_record(&stored));
            assert!(TenantRecord::of_entry(&stored).is_none());
            assert!(TotalsRecord::of_entry(&stored).is_none());
        }
    }
}
