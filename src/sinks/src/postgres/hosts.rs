// SPDX-License-Identifier: Apache-2.0
//! Splits a URL's settings into those for each address, so that each can have a deadline of its own.

use std::net::IpAddr;

use corqtt_port::kernel;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, LoadBalanceHosts};

const PORT: u16 = 5432;

/// The settings for each host, in the order in which they are tried.
pub(super) fn hosts(all: &Config) -> Vec<Config> {
    let ports = all.get_ports();
    let of_host = |(index, host)| {
        let port = ports.get(index).or_else(|| ports.first());
        let address = all.get_hostaddrs().get(index).copied();
        single(all, host, address, port.copied().unwrap_or(PORT))
    };
    let mut hosts: Vec<_> = all.get_hosts().iter().enumerate().map(of_host).collect();
    if all.get_load_balance_hosts() == LoadBalanceHosts::Random {
        hosts.sort_by_cached_key(|_| kernel::random().unwrap_or_default());
    }
    hosts
}

/// The settings for each address of one of [`hosts`]. A name that cannot be resolved stays, and fails with the reason.
pub(super) async fn addresses(host: Config) -> Vec<Config> {
    if let ([named @ Host::Tcp(name)], [], &[port]) =
        (host.get_hosts(), host.get_hostaddrs(), host.get_ports())
        && let Ok(found) = tokio::net::lookup_host((&**name, port)).await
    {
        return found
            .map(|address| single(&host, named, Some(address.ip()), port))
            .collect();
    }
    vec![host]
}

/// A `Config` cannot forget a host, so the other settings are copied.
fn single(all: &Config, host: &Host, address: Option<IpAddr>, port: u16) -> Config {
    let mut one = Config::new();
    match host {
        Host::Tcp(name) => one.host(name),
        Host::Unix(path) => one.host_path(path),
    };
    one.port(port)
        .ssl_negotiation(all.get_ssl_negotiation())
        .keepalives(all.get_keepalives())
        .keepalives_idle(all.get_keepalives_idle())
        .target_session_attrs(all.get_target_session_attrs())
        .channel_binding(all.get_channel_binding());
    address.map(|address| one.hostaddr(address));
    all.get_user().map(|user| one.user(user));
    all.get_password().map(|password| one.password(password));
    all.get_dbname().map(|name| one.dbname(name));
    all.get_options().map(|options| one.options(options));
    all.get_application_name()
        .map(|name| one.application_name(name));
    all.get_tcp_user_timeout()
        .map(|time| one.tcp_user_timeout(*time));
    all.get_keepalives_interval()
        .map(|time| one.keepalives_interval(time));
    all.get_keepalives_retries()
        .map(|count| one.keepalives_retries(count));
    one
}
