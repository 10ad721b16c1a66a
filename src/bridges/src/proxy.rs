// SPDX-License-Identifier: Apache-2.0
//! Opens a tunnel through an HTTP proxy (RFC 9110, section 9.3.6).

use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corqtt_settings::Address;
use corqtt_settings::bridges::Proxy;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const HEAD_BYTES_MAX: usize = 16 << 10;

/// The proxy resolves the name in `target`.
pub(super) async fn tunnel(
    socket: &mut TcpStream,
    proxy: &Proxy,
    target: &Address,
) -> anyhow::Result<()> {
    let login = proxy.login.as_ref().map(|login| {
        format!(
            "Proxy-Authorization: Basic {}\r\n",
            STANDARD.encode(login.expose())
        )
    });
    let request = format!(
        "CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{}\r\n",
        login.unwrap_or_default()
    );
    socket.write_all(request.as_bytes()).await?;
    let mut head = Vec::new();
    // byte by byte, since what follows belongs to the remote
    while !head.ends_with(b"\r\n\r\n") && !head.ends_with(b"\n\n") {
        ensure!(
            head.len() < HEAD_BYTES_MAX,
            "the proxy's answer has no end; check proxy"
        );
        head.push(
            socket
                .read_u8()
                .await
                .ok()
                .context("the proxy has closed the connection; check proxy")?,
        );
    }
    let code = head.split(u8::is_ascii_whitespace).nth(1);
    match code.and_then(|code| str::from_utf8(code).ok()?.parse::<u16>().ok()) {
        Some(200..300) => Ok(()),
        Some(407) => bail!("the proxy answers 407; check the user and password in proxy"),
        Some(code) => bail!(
            "the proxy answers {code}; check address, and that the proxy allows CONNECT to this port"
        ),
        None => bail!("the proxy's answer is no HTTP; check proxy"),
    }
}
