// SPDX-License-Identifier: Apache-2.0
//! Tracks when the certificate files that this process has loaded expire, for warnings and for the metric.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, UNIX_EPOCH};

use corqtt_port::kernel::wall_ms;
use corqtt_port::locks::lock;
use rustls::pki_types::CertificateDer;

/// How often a running broker repeats its warnings.
pub const WARNING_INTERVAL: Duration = Duration::from_secs(86_400);
/// The log warns so long before the expiry, or for the last third of a shorter lifetime. ACME clients renew then at the latest.
const DUE_AHEAD_SECS: u64 = 30 * 86_400;
/// `status` warns so long before the expiry, or for the last sixth of a shorter lifetime.
const OVERDUE_AHEAD_SECS: u64 = 14 * 86_400;
/// The last second that RFC 3339 can show.
const TIME_MAX_SECS: u64 = 253_402_300_799;

/// By file name. Bounded by the files that the settings name.
static LOADED: Mutex<BTreeMap<String, Validity>> = Mutex::new(BTreeMap::new());
/// By file name: when the first of its revocation lists expires, in seconds since 1970. Bounded likewise.
static LISTS: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());
/// The files that the broker reads again by itself when they change. Bounded likewise.
static WATCHED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

thread_local! {
    static IS_TRIAL: Cell<bool> = const { Cell::new(false) };
}

/// Runs `read` without recording the files that it loads, since they are not put in force.
pub fn on_trial<T>(read: impl FnOnce() -> T) -> T {
    IS_TRIAL.set(true);
    let result = read();
    IS_TRIAL.set(false);
    result
}

/// Seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    from_secs: u64,
    pub until_secs: u64,
}

impl Validity {
    /// From when the certificate should be renewed.
    pub fn due_secs(self) -> u64 {
        self.until_secs - DUE_AHEAD_SECS.min(self.lifetime_secs() / 3)
    }

    /// From when an automatic renewal must have failed.
    pub fn overdue_secs(self) -> u64 {
        self.until_secs - OVERDUE_AHEAD_SECS.min(self.lifetime_secs() / 6)
    }

    const fn lifetime_secs(self) -> u64 {
        self.until_secs.saturating_sub(self.from_secs)
    }

    fn of(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let secs = |time: i64| u64::try_from(time).unwrap_or(0).min(TIME_MAX_SECS);
        Some(Self {
            from_secs: secs(certificate.validity().not_before.timestamp()),
            until_secs: secs(certificate.validity().not_after.timestamp()),
        })
    }

    fn warning(self, file: &str) -> Option<String> {
        let (now, until) = (wall_ms() / 1000, date(self.until_secs));
        if self.until_secs < now {
            Some(format!(
                "the certificate in {file} expired on {until}; renew it"
            ))
        } else if now < self.from_secs {
            let from = date(self.from_secs);
            Some(format!(
                "the certificate in {file} is not valid before {from}; check the clock"
            ))
        } else {
            let is_near = now > self.due_secs();
            is_near.then(|| format!("the certificate in {file} expires on {until}; renew it"))
        }
    }
}

/// Records a chain that is now in use. It expires with the first of its certificates.
pub(super) fn record_chain(path: &Path, chain: &[CertificateDer<'_>]) {
    record(path, validities(chain).min_by_key(|valid| valid.until_secs));
}

/// Records a file of CAs. A bundle often holds expired ones, so it expires with the last of them.
pub(super) fn record_authorities(path: &Path, authorities: &[CertificateDer<'_>]) {
    let last = validities(authorities).max_by_key(|valid| valid.until_secs);
    record(path, last);
}

fn validities(certificates: &[CertificateDer<'_>]) -> impl Iterator<Item = Validity> {
    certificates.iter().filter_map(Validity::of)
}

fn record(path: &Path, validity: Option<Validity>) {
    let Some(validity) = validity.filter(|_| !IS_TRIAL.get()) else {
        return;
    };
    let file = path.display().to_string();
    let warning = validity.warning(&file);
    // several listeners may share a file
    let is_new = lock(&LOADED).insert(file, validity) != Some(validity);
    if let Some(warning) = warning.filter(|_| is_new) {
        log::warn!("{warning}");
    }
}

/// Records when the first revocation list of a file that is now in use expires.
pub(super) fn record_lists(path: &Path, until_secs: Option<i64>) {
    let Some(until_secs) = until_secs.filter(|_| !IS_TRIAL.get()) else {
        return;
    };
    let (file, until_secs) = (
        path.display().to_string(),
        u64::try_from(until_secs).unwrap_or(0),
    );
    let is_new = lock(&LISTS).insert(file.clone(), until_secs) != Some(until_secs);
    if let Some(warning) = list_warning(&file, until_secs).filter(|_| is_new) {
        log::warn!("{warning}");
    }
}

fn list_warning(file: &str, until_secs: u64) -> Option<String> {
    (until_secs < wall_ms() / 1000).then(|| {
        let until = date(until_secs);
        format!("a revocation list in {file} expired on {until}, and stays in use without later revocations; renew it")
    })
}

/// A sentence for each file with a revocation list that has expired.
pub fn list_warnings() -> Vec<String> {
    let lists = lock(&LISTS);
    let warnings = lists
        .iter()
        .map(|(file, until_secs)| list_warning(file, *until_secs));
    warnings.flatten().collect()
}

/// Seconds since 1970 in RFC 3339.
pub(super) fn date(secs: u64) -> humantime::Rfc3339Timestamp {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(secs.min(TIME_MAX_SECS)))
}

/// A sentence for each file that has expired, is due for renewal or is not valid yet.
pub fn warnings() -> Vec<String> {
    let of_lists = list_warnings();
    lock(&LOADED)
        .iter()
        .filter_map(|(file, validity)| validity.warning(file))
        .chain(of_lists)
        .collect()
}

/// Logs the [`warnings`].
pub fn log_warnings() {
    for warning in warnings() {
        log::warn!("{warning}");
    }
}

/// The files that are due for renewal.
pub fn due_files() -> Vec<String> {
    let (loaded, now_secs) = (lock(&LOADED), wall_ms() / 1000);
    let due = loaded
        .iter()
        .filter(|(_, valid)| now_secs > valid.due_secs());
    due.map(|(file, _)| file.clone()).collect()
}

/// Records that the broker reads these files again by itself.
pub fn record_watched(files: &[PathBuf]) {
    lock(&WATCHED).extend(files.iter().cloned());
}

/// What an operator has to do about a file that expires.
pub fn advice(file: &str) -> &'static str {
    if lock(&WATCHED).contains(Path::new(file)) {
        "renew it; the broker notices the new file"
    } else {
        "renew it, and run corqtt ctl reload; if this stays, restart the node"
    }
}

/// Whether any file has expired.
pub fn has_expired() -> bool {
    let now_secs = wall_ms() / 1000;
    (lock(&LOADED).values()).any(|valid| valid.until_secs <= now_secs)
}

/// The validity of each file.
pub fn times() -> BTreeMap<String, Validity> {
    lock(&LOADED).clone()
}
