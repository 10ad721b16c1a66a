// SPDX-License-Identifier: Apache-2.0
//! Opens a TCP connection to a name that may have several addresses, of which some may be silent.

use std::io;
use std::time::Duration;

use tokio::net::{TcpStream, ToSocketAddrs, lookup_host};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// After this time without an answer, the next address is tried beside the earlier ones (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(500);

/// Connects to the first address that answers. The caller has the timeout.
///
/// # Errors
/// The name cannot be resolved, or every address has failed.
pub async fn connect(name: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let mut addresses = lookup_host(name).await?;
    let mut attempts = JoinSet::new();
    let mut failure = io::Error::other("the name has no address");
    loop {
        if let Some(address) = addresses.next() {
            attempts.spawn(TcpStream::connect(address));
        }
        match timeout(ATTEMPT_DELAY, attempts.join_next()).await {
            Ok(Some(attempt)) => match attempt? {
                Ok(socket) => return Ok(socket),
                Err(error) => failure = error,
            },
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
}
