// SPDX-License-Identifier: Apache-2.0
//! Which clients an entry of the black and white list is for.

use std::net::{IpAddr, SocketAddr};

use corqtt_port::auth::Identity;
use corqtt_settings::Cidr;
use corqtt_settings::side_file::Block;
use corqtt_shards::{Glob, Network};

const REMOTE_FORMS: &str = "write an IP address, a range such as 10.0.0.0/8, a pattern such as 10.1.*.7 or [2001:db8:*]:*, or unix, and no host name";

/// `None` matches any value.
pub(crate) struct Selector {
    client_id: Option<Pattern>,
    username: Option<Pattern>,
    remote: Option<Remote>,
    pub(super) changed: Vec<Change>,
}

/// A value that 0.7.0 and comqtt read otherwise.
pub(crate) struct Change {
    pub(crate) key: &'static str,
    pub(crate) value: String,
    /// The value that matches the clients which they matched. `None`: they matched none.
    pub(crate) former: Option<String>,
}

impl Selector {
    /// # Errors
    /// No client can have the `remote`.
    pub(super) fn read(entry: &mut Block<'_>) -> Result<Self, String> {
        let [client_id, username, remote] = ["client", "username", "remote"]
            .map(|key| entry.take(key).text().filter(|text| text != "*"));
        let mut changed = Vec::new();
        let mut name = |key, text: String| {
            if text.strip_suffix('*').unwrap_or(&text).contains('*') {
                let (value, former) = (text.clone(), up_to_star(&text));
                changed.push(Change { key, value, former });
            }
            Pattern::new(&text)
        };
        let client_id = client_id.map(|text| name("client", text));
        let username = username.map(|text| name("username", text));
        let address = |text: String| {
            if !is_as_in_comqtt(&text) {
                let is_same = |it: &String| is_as_in_comqtt(it) && Remote::read(it).is_some();
                changed.push(Change {
                    key: "remote",
                    value: text.clone(),
                    former: up_to_star(&text).filter(is_same),
                });
            }
            Remote::read(&text)
                .ok_or_else(|| format!("remote {text:?} can match no client; {REMOTE_FORMS}"))
        };
        let remote = remote.map(address).transpose()?;
        Ok(Self {
            client_id,
            username,
            remote,
            changed,
        })
    }

    /// The clients with exactly these names, from any address.
    pub(crate) fn of_names(client_id: Option<&str>, username: Option<&str>) -> Self {
        Self {
            client_id: client_id.map(Pattern::exact),
            username: username.map(Pattern::exact),
            remote: None,
            changed: Vec::new(),
        }
    }

    /// True only if this matches every client that `other` matches.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        fn covers<T>(own: Option<&T>, other: Option<&T>, test: fn(&T, &T) -> bool) -> bool {
            own.is_none_or(|own| other.is_some_and(|other| test(own, other)))
        }
        covers(
            self.username.as_ref(),
            other.username.as_ref(),
            Pattern::covers,
        ) && covers(
            self.client_id.as_ref(),
            other.client_id.as_ref(),
            Pattern::covers,
        ) && covers(self.remote.as_ref(), other.remote.as_ref(), Remote::covers)
    }

    pub(super) fn matches(&self, client: &Identity) -> bool {
        let username = client.username.as_deref().unwrap_or("");
        self.matches_names(&client.client_id, username)
            && (self.remote.as_ref()).is_none_or(|remote| remote.matches(&client.remote))
    }

    pub(super) fn matches_names(&self, client_id: &str, username: &str) -> bool {
        [(&self.client_id, client_id), (&self.username, username)]
            .iter()
            .all(|(pattern, name)| pattern.as_ref().is_none_or(|it| it.matches(name)))
    }
}

/// A text in which each `*` stands for one or more characters, as the final one does in comqtt.
struct Pattern {
    text: String,
    /// `None`: only the text itself matches.
    glob: Option<Glob>,
}

impl Pattern {
    fn new(text: &str) -> Self {
        let glob = || {
            let escaped = text.replace('\\', r"\\").replace('?', r"\?");
            Glob::parse(&escaped.replace('*', "?*")).expect("each escape is closed")
        };
        Self {
            text: text.to_owned(),
            glob: text.contains('*').then(glob),
        }
    }

    fn exact(text: &str) -> Self {
        Self {
            text: text.to_owned(),
            glob: None,
        }
    }

    fn matches(&self, value: &str) -> bool {
        match &self.glob {
            None => self.text == value,
            Some(glob) => glob.matches(value).0,
        }
    }

    /// A `*` in the other's text can be matched only by a `*`, which then matches all that it stands for.
    fn covers(&self, other: &Self) -> bool {
        self.matches(&other.text)
    }
}

/// comqtt ignores the text behind the first `*`, and takes a leading `*` for no wildcard.
fn up_to_star(text: &str) -> Option<String> {
    let (before, _) = text.split_once('*')?;
    (!before.is_empty()).then(|| format!("{before}*"))
}

enum Remote {
    /// With any port.
    Range(Network),
    /// For `IP:PORT` as the broker writes it, or `unix`.
    Text(Pattern),
}

impl Remote {
    /// `None` if no client can have this address.
    fn read(text: &str) -> Option<Self> {
        if text == "unix" {
            return Some(Self::Text(Pattern::new(text)));
        }
        if let Ok(address) = text.parse::<SocketAddr>() {
            let address = SocketAddr::new(address.ip().to_canonical(), address.port());
            return Some(Self::Text(Pattern::exact(&address.to_string())));
        }
        let (is_v6, host, port) = split_address(text)?;
        let range = Cidr::read(text).or_else(|| Cidr::read(host).filter(|_| port == "*"));
        if let Some(range) = range {
            return Some(Self::Range(Network {
                address: range.network,
                prefix_bits: range.prefix_bits,
            }));
        }
        let is_possible = fits(port, 10, u16::MAX)
            && match is_v6 {
                _ if !host.contains('*') => host
                    .parse::<IpAddr>()
                    .is_ok_and(|ip| ip.to_string() == host),
                true => {
                    (host.split(':')).all(|group| group.is_empty() || fits(group, 16, u16::MAX))
                }
                false => {
                    host.split('.').count() <= 4 && host.split('.').all(|part| fits(part, 10, 255))
                }
            };
        let (open, close) = if is_v6 { ("[", "]") } else { ("", "") };
        let whole = match host.ends_with('*') && port == "*" {
            // as in comqtt, `10.1.2.3*` includes 10.1.2.3
            true if host != "*" => format!("{open}{host}"),
            _ => format!("{open}{host}{close}:{port}"),
        };
        is_possible.then(|| Self::Text(Pattern::new(&whole)))
    }

    fn matches(&self, remote: &str) -> bool {
        match self {
            Self::Range(range) => {
                (remote.parse()).is_ok_and(|it: SocketAddr| range.contains(it.ip()))
            }
            Self::Text(pattern) => pattern.matches(remote),
        }
    }

    fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (_, Self::Text(other)) => self.matches(&other.text),
            (Self::Range(own), Self::Range(other)) => {
                own.prefix_bits <= other.prefix_bits && own.contains(other.address)
            }
            (Self::Text(_), Self::Range(_)) => false,
        }
    }
}

/// Whether the host is in brackets, the host, and the port, which is `*` if none is written.
fn split_address(text: &str) -> Option<(bool, &str, &str)> {
    let Some(rest) = text.strip_prefix('[') else {
        let (host, port) = text.split_once(':').unwrap_or((text, "*"));
        return Some((false, host, port));
    };
    match rest.split_once(']') {
        Some((host, "" | "*")) => Some((true, host, "*")),
        Some((host, behind)) => Some((true, host, behind.strip_prefix(':')?)),
        None => rest.ends_with('*').then_some((true, rest, "*")),
    }
}

/// Whether `part` can stand for a number up to `max`, which the broker writes in lower case and without leading zeros.
fn fits(part: &str, radix: u32, max: u16) -> bool {
    let least = part.replace('*', "");
    let is_digit = |char: char| char.is_digit(radix) && !char.is_ascii_uppercase();
    let is_padded = part.starts_with('0') && least != "0";
    least.chars().all(is_digit)
        && !is_padded
        && u16::from_str_radix(&least, radix)
            .map_or(least.is_empty() && !part.is_empty(), |it| it <= max)
}

/// Whether comqtt matches the same addresses. It compares `IP:PORT` with the text up to the first `*`, unless that leads.
fn is_as_in_comqtt(remote: &str) -> bool {
    let is_written = |text: &str| {
        let canonical = |it: SocketAddr| SocketAddr::new(it.ip().to_canonical(), it.port());
        text.parse()
            .is_ok_and(|it| canonical(it).to_string() == text)
    };
    let Some((before, behind)) = remote.split_once('*') else {
        return remote == "unix" || is_written(remote);
    };
    let is_open_ended = behind.chars().all(|char| "*.:]".contains(char));
    match Remote::read(remote) {
        Some(Remote::Range(_)) => is_written(&format!("{}:1", before.trim_end_matches(':'))),
        _ => !before.is_empty() && is_open_ended,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_one_or_more_characters() {
        for (pattern, value, expected) in [
            ("ab", "ab", true),
            ("ab", "abc", false),
            ("ab*", "abc", true),
            ("ab*", "ab", false),
            ("ab*z", "abc", false),
            ("ab*z", "abcz", true),
            ("*b", "ab", true),
            ("*b", "b", false),
            ("a?*", "abc", false),
            (r"a?\*", r"a?\c", true),
        ] {
            assert_eq!(
                Pattern::new(pattern).matches(value),
                expected,
                "{pattern} and {value}"
            );
        }
    }

    #[test]
    fn a_remote_matches_as_written() {
        // the text, an address that it matches, one that it does not, and whether comqtt agrees on all
        for (text, inside, outside, is_unchanged) in [
            ("10.1.2.3:*", "10.1.2.3:5", "10.1.2.30:5", true),
            ("10.1.2.3:5", "10.1.2.3:5", "10.1.2.3:55", true),
            ("10.1.2.3:5*", "10.1.2.3:55", "10.1.2.3:65", true),
            ("10.1.*", "10.1.2.3:5", "10.10.2.3:5", true),
            ("10.*.*.*:*", "10.1.2.3:5", "110.1.2.3:5", true),
            ("[::1]:*", "[::1]:5", "[::11]:5", true),
            ("[2001:db8:*", "[2001:db8::1]:5", "[2001:db9::1]:5", true),
            ("[2001:db8:*]:*", "[2001:db8::1]:5", "[2001:db9::1]:5", true),
            ("unix", "unix", "10.1.2.3:5", true),
            ("10.1.2.3*", "10.1.2.3:5", "10.1.2.4:5", true),
            ("127.*.9.9:*", "127.1.9.9:5", "127.0.0.1:5", false),
            ("10.0.0.*1", "10.0.0.11:5", "10.0.0.5:41", false),
            ("*:*", "[::1]:5", "unix", false),
            ("10.1.2.3", "10.1.2.3:5", "10.1.2.30:5", false),
            ("10.0.0.0/8", "10.1.2.3:5", "11.0.0.0:5", false),
            ("10.0.0.0/8:*", "10.1.2.3:5", "", false),
            ("::1", "[::1]:5", "[::2]:5", false),
            ("[0:0::1]:*", "[::1]:5", "[::2]:5", false),
            ("2001:DB8::/32", "[2001:db8::1]:5", "10.1.2.3:5", false),
            ("[::ffff:10.1.2.3]:5", "10.1.2.3:5", "10.1.2.3:6", false),
        ] {
            let remote = Remote::read(text).expect(text);
            assert!(remote.matches(inside) && !remote.matches(outside), "{text}");
            assert_eq!(is_as_in_comqtt(text), is_unchanged, "{text}");
        }
    }

    #[test]
    fn an_address_that_no_client_has_is_no_remote() {
        let names = [
            "localhost:*",
            "*.example.com",
            "10.1.2",
            "10.1.2.3:",
            " 10.1.2.3",
        ];
        let numbers = [
            "300.*",
            "010.*",
            "1.2.3.4.*",
            "10.0.0.0/33",
            "10.1.2.3:70000",
        ];
        let mixed = [
            "10.*/8",
            "10.0.0.0/8:5",
            "2001:db8:*",
            "[2001:DB8:*",
            "[::1",
        ];
        for text in [names, numbers, mixed].concat() {
            assert!(Remote::read(text).is_none(), "{text}");
        }
    }
}
