// SPDX-License-Identifier: Apache-2.0
//! Writes batches to InfluxDB. A repeated write gives the same points, so there is no progress to keep.

pub(crate) mod line;

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use corqtt_settings::side_file::read_secret;
use corqtt_settings::sinks::{InfluxTarget, SinkSettings};
use corqtt_tls as tls;
use jiff::tz::TimeZone;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use reqwest::{Client, StatusCode, redirect};

use self::line::push_point;
use crate::{Entry, Failure, Staged, identity, not_now, shown, zone};

/// What the answers about points say. A proxy's 400 has none of these, and is no message's fault.
const OF_POINTS: [&str; 7] = [
    "partial write",
    "unable to parse",
    "field type conflict",
    "failure writing points",
    "retention policy",
    "parsing failed",
    "line protocol",
];
/// A line can be hundreds of times as long as its payload.
const TEXT_BYTES_MAX: usize = 2 << 20;
const ANSWER_BYTES_MAX: usize = 16 << 10;
const SUSPECTS_MAX: usize = 64;
/// Below the keep-alive time of common servers, so that few requests meet a connection that is being closed.
const IDLE_MAX: Duration = Duration::from_secs(4);

pub(crate) struct Influx {
    client: Client,
    target: InfluxTarget,
    secret: Option<String>,
    zone: TimeZone,
    /// The shapes of refused points. They go in requests of their own, so that the others are written only once.
    suspects: HashSet<u64>,
}

#[derive(Clone)]
struct Point {
    entry: usize,
    line: Range<usize>,
    /// A hash of its fields' names and types.
    shape: u64,
}

fn by_key<K: Ord>(points: Vec<Point>, key: impl Fn(&Point) -> K) -> Vec<Vec<Point>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for point in points {
        groups.entry(key(&point)).or_default().push(point);
    }
    groups.into_values().rev().collect()
}

impl Influx {
    pub(crate) fn read(settings: &SinkSettings, target: &InfluxTarget) -> anyhow::Result<Self> {
        let tls = match target.url.scheme() {
            "https" => Arc::unwrap_or_clone(tls::client(
                settings.ca_cert.as_deref(),
                identity(settings),
            )?),
            _ => tls::unused_client()?,
        };
        let key = target
            .username
            .as_ref()
            .map_or("token-file", |_| "password-file");
        let secret = target
            .secret_file
            .as_deref()
            .map(|path| read_secret(key, path));
        let secret = secret.transpose().map_err(anyhow::Error::msg)?;
        if let (Some(token), None) = (&secret, &target.username) {
            HeaderValue::try_from(token)
                .ok()
                .context("token-file: a token has no control characters")?;
        }
        let client = Client::builder()
            .no_proxy()
            .tls_backend_preconfigured(tls)
            .user_agent(concat!("corqtt/", env!("CARGO_PKG_VERSION")))
            .redirect(redirect::Policy::none())
            .timeout(settings.timeout)
            .pool_idle_timeout(IDLE_MAX);
        Ok(Self {
            client: client.build()?,
            target: target.clone(),
            secret,
            zone: zone(settings)?,
            suspects: HashSet::new(),
        })
    }

    pub(crate) async fn open(
        settings: &SinkSettings,
        target: &InfluxTarget,
    ) -> Result<Self, Failure> {
        let this = Self::read(settings, target).map_err(not_now)?;
        this.probe().await.map(|()| this)
    }

    /// A write without points checks the login and the database. Later versions then refuse it as empty.
    pub(crate) async fn probe(&self) -> Result<(), Failure> {
        match self.post(String::new()).await? {
            (StatusCode::BAD_REQUEST, text)
                if text.contains("points") || text.contains("empty") =>
            {
                Ok(())
            }
            (status, _) if status.is_success() => Ok(()),
            (status, text) => Err(advise(status, &text)),
        }
    }

    pub(crate) async fn write(&mut self, batch: &[Entry]) -> Result<Staged, Failure> {
        let (mut text, mut points, mut staged) = (String::new(), Vec::new(), Staged::default());
        for (index, entry) in batch.iter().enumerate().filter(|(_, of)| !of.is_set_aside) {
            let start = text.len();
            let push = |stamp| {
                push_point(
                    &self.target,
                    &self.zone,
                    (stamp, entry.payload()),
                    &mut text,
                )
            };
            match entry.stamp().and_then(push) {
                Ok(shape) => points.push(Point {
                    entry: index,
                    line: start..text.len(),
                    shape,
                }),
                Err(why) => {
                    text.truncate(start);
                    staged.refused.push((index, why));
                }
            }
            if text.len() >= TEXT_BYTES_MAX {
                self.send(&text, std::mem::take(&mut points), &mut staged)
                    .await?;
                text.clear();
            }
        }
        self.send(&text, points, &mut staged).await?;
        staged.refused.sort_unstable();
        Ok(staged)
    }

    /// Writes the points whose lines are in `text`, and finds those that the server refuses.
    async fn send(
        &mut self,
        text: &str,
        points: Vec<Point>,
        staged: &mut Staged,
    ) -> Result<(), Failure> {
        let mut parts = by_key(points, |point| self.suspects.get(&point.shape).copied());
        while let Some(mut part) = parts.pop() {
            let lines = part.iter().map(|point| &text[point.line.clone()]);
            let (status, why) = self.post(lines.collect()).await?;
            if status.is_success() {
                staged.written += part.len() as u64;
                self.suspects.remove(&part[0].shape);
                continue;
            }
            let is_of_points =
                matches!(status.as_u16(), 400 | 422) && OF_POINTS.iter().any(|of| why.contains(of));
            if !is_of_points && status != StatusCode::PAYLOAD_TOO_LARGE {
                return Err(advise(status, &why));
            }
            // a partial write does not say which points it has dropped
            let shapes: HashSet<_> = part.iter().map(|point| point.shape).collect();
            if part.len() == 1 || shapes.len() == 1 && dropped(&why) == Some(part.len()) {
                let why = format!("status {}: {}", status.as_u16(), shown(&why, 300));
                staged
                    .refused
                    .extend(part.iter().map(|point| (point.entry, why.clone())));
                if self.suspects.len() < SUSPECTS_MAX {
                    self.suspects.extend(shapes);
                }
            } else if is_of_points && (2..=SUSPECTS_MAX).contains(&shapes.len()) {
                parts.extend(by_key(part, |point| point.shape));
            } else {
                parts.push(part.split_off(part.len() / 2));
                parts.push(part);
            }
        }
        Ok(())
    }

    /// Returns the status, and the error that the answer names.
    async fn post(&self, lines: String) -> Result<(StatusCode, String), Failure> {
        let request = self.client.post(self.target.url.clone());
        let request = match (&self.target.username, &self.secret) {
            (Some(user), password) => request.basic_auth(user, password.as_ref()),
            (None, Some(token)) => request.header(AUTHORIZATION, format!("Token {token}")),
            (None, None) => request,
        };
        let request = request.header(CONTENT_TYPE, "text/plain; charset=utf-8");
        let mut response = request.body(lines).send().await.map_err(unreachable)?;
        let mut body = Vec::new();
        while body.len() < ANSWER_BYTES_MAX
            && let Some(chunk) = response.chunk().await.map_err(unreachable)?
        {
            body.extend_from_slice(&chunk);
        }
        let answer = serde_json::from_slice::<serde_json::Value>(&body).unwrap_or_default();
        let error = answer["error"]
            .as_str()
            .or_else(|| answer["message"].as_str());
        let error = error.map_or_else(|| String::from_utf8_lossy(&body), Into::into);
        Ok((response.status(), error.trim().to_owned()))
    }
}

/// The count at the end of the error of a partial write. An error about parsing quotes a line there.
fn dropped(error: &str) -> Option<usize> {
    let (start, count) = error.rsplit_once(" dropped=")?;
    count
        .parse()
        .ok()
        .filter(|_| !start.contains("unable to parse"))
}

fn advise(status: StatusCode, text: &str) -> Failure {
    let advice = match status.as_u16() {
        300..=399 => "redirects are not followed, so put the final address into influxdb.url",
        401 | 403 => "check username and password-file, or token-file, and the right to write",
        404 => "create the database or the bucket, or check influxdb.url and org",
        _ => "check influxdb.url and the server's log",
    };
    Failure::NotNow(format!("status {status}: {:?}; {advice}", shown(text, 200)))
}

fn unreachable(error: reqwest::Error) -> Failure {
    Failure::NotNow(match tls::distrust(&error) {
        Some(why) => why,
        None if error.is_timeout() => {
            "no answer in time; check the server, or raise timeout".to_owned()
        }
        None => format!(
            "{}; check influxdb.url and the server",
            anyhow!(error.without_url()).root_cause()
        ),
    })
}
