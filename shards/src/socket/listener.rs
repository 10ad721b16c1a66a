// SPDX-License-Identifier: Apache-2.0
//! Listening sockets. Main binds each address once, to notice one that is in use; then every shard binds a TCP address
//! again. A Unix socket has only one queue, so the first shard accepts for all.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::sockopt::{
    set_ipv6_v6only, set_socket_keepalive, set_socket_recv_buffer_size, set_socket_reuseaddr,
    set_socket_reuseport, set_tcp_keepcnt, set_tcp_keepidle, set_tcp_keepintvl, set_tcp_nodelay,
};
use rustix::net::{
    AddressFamily, SocketAddrUnix, SocketFlags, SocketType, bind as bind_socket, connect,
    getsockname, ipproto, listen, socket_with,
};

use crate::socket::keep_alive::PROBES_AFTER;

/// The backlog of listen(2): the most connections that wait to be accepted on one listening socket.
const BACKLOG: i32 = 4096;
/// All clients of a UDP listener share one receive buffer. The kernel cuts this to `net.core.rmem_max`.
const UDP_BUFFER_BYTES: usize = 4 << 20;
/// The time between two TCP keep-alive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Unanswered TCP keep-alive probes that end a connection.
const KEEPALIVE_PROBES: u32 = 5;

/// A listener's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// An IP address. Once it is bound, a port of 0 is replaced by the one that the kernel chose.
    Ip(SocketAddr),
    /// A unix socket.
    Unix(PathBuf),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // `:PORT` is how the settings name all interfaces
            Self::Ip(address) if address.ip() == Ipv6Addr::UNSPECIFIED => {
                write!(f, ":{}", address.port())
            }
            Self::Ip(address) => address.fmt(f),
            Self::Unix(path) => path.display().fmt(f),
        }
    }
}

/// Where a connection comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Peer {
    /// The socket's peer, or the client's address that a proxy has given.
    Ip(SocketAddr),
    /// A process of this machine.
    Unix,
}

impl Peer {
    pub(crate) const fn address(self) -> Option<SocketAddr> {
        match self {
            Self::Ip(address) => Some(address),
            Self::Unix => None,
        }
    }

    pub(crate) fn ip(self) -> Option<IpAddr> {
        self.address().map(|address| address.ip())
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Unix => f.write_str("unix"),
        }
    }
}

/// The address under which a connection is counted. An IPv4-mapped address counts as IPv4, and an IPv6 address as its /64,
/// which usually is one customer's.
pub(crate) fn counted_address(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into()
        }
        address => address,
    }
}

/// A listener could not be bound.
#[derive(Debug)]
pub struct BindError {
    /// Name of the listener.
    pub id: String,
    /// The address that could not be bound.
    pub place: Place,
    /// The kernel's error.
    pub errno: Errno,
}

impl BindError {
    fn new(id: &str, place: Place, errno: Errno) -> Self {
        let id = id.to_owned();
        Self { id, place, errno }
    }
}

impl fmt::Display for BindError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let next = match (self.errno, &self.place) {
            (Errno::NAMETOOLONG, _) => "the path of a unix socket has at most 107 bytes",
            (Errno::EXIST, _) => "that file is no socket; choose another path",
            (_, Place::Unix(_)) if self.errno != Errno::ADDRINUSE => {
                "check that its folder exists and may be written to"
            }
            (Errno::ADDRINUSE, _) => {
                "another process listens there; stop it or choose another address"
            }
            (Errno::ACCESS, _) => {
                "ports below 1024 need the capability CAP_NET_BIND_SERVICE; choose another port or grant it"
            }
            (Errno::ADDRNOTAVAIL, _) => "no interface of this machine has that address",
            _ => "check the address",
        };
        write!(
            f,
            "listener {} cannot listen on {}: {} ({next})",
            self.id, self.place, self.errno
        )
    }
}

impl std::error::Error for BindError {}

const fn family_of(address: SocketAddr) -> AddressFamily {
    if address.is_ipv6() {
        AddressFamily::INET6
    } else {
        AddressFamily::INET
    }
}

/// `reuses` sets SO_REUSEADDR, so old connections and sockets that do not listen yet are no obstacle. `share` sets
/// SO_REUSEPORT.
fn socket(address: SocketAddr, reuses: bool, share: bool) -> rustix::io::Result<OwnedFd> {
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let fd = socket_with(
        family_of(address),
        SocketType::STREAM,
        flags,
        Some(ipproto::TCP),
    )?;
    set_socket_reuseaddr(&fd, reuses)?;
    if share {
        set_socket_reuseport(&fd, true)?;
    }
    if address.is_ipv6() {
        // `:PORT` is all interfaces of both families
        set_ipv6_v6only(&fd, !address.ip().is_unspecified())?;
    }
    // accepted sockets inherit all of these
    set_tcp_nodelay(&fd, true)?;
    set_socket_keepalive(&fd, true)?;
    set_tcp_keepidle(&fd, PROBES_AFTER)?;
    set_tcp_keepintvl(&fd, KEEPALIVE_INTERVAL)?;
    set_tcp_keepcnt(&fd, KEEPALIVE_PROBES)?;
    bind_socket(&fd, &address)?;
    Ok(fd)
}

/// An address that stays bound for this process while this value lives.
#[derive(Debug)]
pub struct Bound {
    /// The bound address.
    pub place: Place,
    /// TCP: bound but not listening, so it gets no connections. Unix: the listening socket. UDP: the only socket.
    holder: OwnedFd,
    /// A second socket, without SO_REUSEADDR. Until the shards listen, another process could otherwise bind the address
    /// beside `holder`.
    _guard: Option<OwnedFd>,
    /// The file of a Unix socket. It is removed at the end only if no other broker has replaced it.
    file: Option<FileId>,
    /// A thread of its own reads `holder`, and no shard listens.
    is_udp: bool,
}

/// Device and inode.
type FileId = (u64, u64);

fn file_id(path: &Path) -> Option<FileId> {
    let found = std::fs::symlink_metadata(path).ok()?;
    Some((found.dev(), found.ino()))
}

impl Bound {
    /// The address of a TCP listener.
    #[must_use]
    pub const fn ip(&self) -> Option<SocketAddr> {
        match self.place {
            Place::Ip(address) if !self.is_udp => Some(address),
            Place::Ip(_) | Place::Unix(_) => None,
        }
    }

    /// The socket of [`bind_udp`], for the thread that serves it.
    ///
    /// # Errors
    /// When this is no UDP socket, or the process has no file descriptor left.
    pub fn udp_socket(&self) -> std::io::Result<UdpSocket> {
        if !self.is_udp {
            return Err(Errno::PROTOTYPE.into());
        }
        self.holder.try_clone().map(UdpSocket::from)
    }

    /// A shard's own socket; `None`: this shard need not listen there.
    pub(crate) fn open(&self, shard: u8) -> rustix::io::Result<Option<OwnedFd>> {
        match self.place {
            Place::Ip(_) if self.is_udp => Ok(None),
            Place::Ip(address) => {
                let fd = socket(address, true, true)?;
                listen(&fd, BACKLOG)?;
                Ok(Some(fd))
            }
            Place::Unix(_) if shard == 0 => {
                rustix::io::fcntl_dupfd_cloexec(&self.holder, 0).map(Some)
            }
            Place::Unix(_) => Ok(None),
        }
    }
}

impl Drop for Bound {
    fn drop(&mut self) {
        if let Place::Unix(path) = &self.place
            && self.file.is_some()
            && file_id(path) == self.file
        {
            let _ = std::fs::remove_file(path);
        }
    }
}

/// Takes an address for this process.
///
/// It is bound without SO_REUSEPORT first, so that a second broker is not taken for one of our shards; the option is
/// set afterwards, so that the shards can bind it beside the holder.
///
/// # Errors
/// When the socket cannot be created, set up or bound.
pub fn bind(id: &str, address: SocketAddr) -> Result<Bound, BindError> {
    let error = |errno| BindError::new(id, Place::Ip(address), errno);
    // no SO_REUSEADDR for port 0, or the kernel might choose a port that another socket has bound
    let holder = socket(address, address.port() != 0, false).map_err(error)?;
    set_socket_reuseport(&holder, true).map_err(error)?;
    let bound = getsockname(&holder).map_err(error)?;
    let address = SocketAddr::try_from(bound).map_err(error)?;
    Ok(Bound {
        place: Place::Ip(address),
        holder,
        // optional, because the leftover connections of another user's process make this bind fail
        _guard: socket(address, false, true).ok(),
        file: None,
        is_udp: false,
    })
}

/// Takes a UDP address for this process.
///
/// # Errors
/// When the socket cannot be created, set up or bound.
pub fn bind_udp(id: &str, address: SocketAddr) -> Result<Bound, BindError> {
    let open = || {
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let holder = socket_with(family_of(address), SocketType::DGRAM, flags, None)?;
        if address.is_ipv6() {
            set_ipv6_v6only(&holder, !address.ip().is_unspecified())?;
        }
        set_socket_recv_buffer_size(&holder, UDP_BUFFER_BYTES)?;
        bind_socket(&holder, &address)?;
        Ok(Bound {
            place: Place::Ip(SocketAddr::try_from(getsockname(&holder)?)?),
            holder,
            _guard: None,
            file: None,
            is_udp: true,
        })
    };
    open().map_err(|errno| BindError::new(id, Place::Ip(address), errno))
}

/// Takes a path for this process. A socket that a process left behind is replaced, one that somebody listens on is not.
///
/// # Errors
/// When the path is taken, or the socket cannot be created, bound or set up.
pub fn bind_unix(id: &str, path: &Path, mode: u32) -> Result<Bound, BindError> {
    let error = |errno| BindError::new(id, Place::Unix(path.to_owned()), errno);
    let address = SocketAddrUnix::new(path).map_err(error)?;
    if let Ok(found) = std::fs::symlink_metadata(path) {
        if !found.file_type().is_socket() {
            return Err(error(Errno::EXIST));
        }
        let probe = unix_socket().map_err(error)?;
        match connect(&probe, &address) {
            Err(Errno::CONNREFUSED) => drop(std::fs::remove_file(path)),
            // AGAIN means that the listener's queue is full
            Ok(()) | Err(Errno::AGAIN) => return Err(error(Errno::ADDRINUSE)),
            Err(errno) => return Err(error(errno)),
        }
    }
    let holder = unix_socket().map_err(error)?;
    bind_socket(&holder, &address).map_err(error)?;
    // before `listen`, so that nobody connects under the umask's mode
    if let Err(cause) = std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)) {
        return Err(error(Errno::from_io_error(&cause).unwrap_or(Errno::IO)));
    }
    listen(&holder, BACKLOG).map_err(error)?;
    Ok(Bound {
        place: Place::Unix(path.to_owned()),
        holder,
        _guard: None,
        file: file_id(path),
        is_udp: false,
    })
}

fn unix_socket() -> rustix::io::Result<OwnedFd> {
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)
}

/// Opens all addresses of a name. An address that this machine can never have, such as `::1` with IPv6 off, is skipped if
/// another one opens. An address that an interface may get later is an error.
///
/// # Errors
/// When an address fails for another reason, or none opens.
pub fn open_each<T>(
    addresses: Vec<SocketAddr>,
    open: impl Fn(SocketAddr) -> Result<T, BindError>,
) -> Result<Vec<T>, BindError> {
    let (mut opened, mut missing) = (Vec::new(), None);
    for address in addresses {
        match open(address) {
            Ok(one) => opened.push(one),
            Err(error)
                if error.errno == Errno::AFNOSUPPORT
                    || error.errno == Errno::ADDRNOTAVAIL && address.ip().is_loopback() =>
            {
                missing = Some(error);
            }
            Err(error) => return Err(error),
        }
    }
    match missing {
        Some(error) if opened.is_empty() => Err(error),
        Some(error) => {
            log::info!(error:% = error; "skipping a listen address that this machine does not have");
            Ok(opened)
        }
        None => Ok(opened),
    }
}

/// Listens on an address for a thread other than a shard. Returns the socket and its address, in which the kernel has
/// replaced a port of 0.
///
/// # Errors
/// When the socket cannot be created, set up or bound.
pub fn listen_alone(id: &str, address: SocketAddr) -> Result<(OwnedFd, SocketAddr), BindError> {
    let error = |errno| BindError::new(id, Place::Ip(address), errno);
    let fd = socket(address, address.port() != 0, false).map_err(error)?;
    listen(&fd, BACKLOG).map_err(error)?;
    let bound = getsockname(&fd).map_err(error)?;
    let address = SocketAddr::try_from(bound).map_err(error)?;
    Ok((fd, address))
}

#[cfg(test)]
mod tests {
    use rustix::net::sockopt;

    use super::*;

    const ANY_PORT: &str = "127.0.0.1:0";

    fn any() -> SocketAddr {
        ANY_PORT.parse().expect("an address")
    }

    fn address_of(bound: &Bound) -> SocketAddr {
        bound.ip().expect("a TCP listener")
    }

    #[test]
    fn shards_listen_beside_the_holder_and_nobody_else_does() {
        let bound = bind("tcp", any()).expect("a free port");
        // std sets SO_REUSEADDR, which would allow binding beside a socket that does not listen
        let other = std::net::TcpListener::bind(address_of(&bound));
        assert_eq!(
            other.expect_err("it is taken").kind(),
            std::io::ErrorKind::AddrInUse
        );
        let first = bound.open(0).expect("a shard's socket");
        let second = bound.open(1).expect("another shard's socket");
        assert!(first.is_some() && second.is_some());
        let refused = bind("tcp-2", address_of(&bound)).expect_err("the address is taken");
        assert_eq!(refused.errno, Errno::ADDRINUSE);
        let text = refused.to_string();
        assert!(text.contains("tcp-2"), "{text}");
        assert!(text.contains(&bound.place.to_string()), "{text}");
    }

    #[test]
    fn only_what_the_machine_cannot_have_is_left_out_and_not_all() {
        let addresses = |texts: &[&str]| -> Vec<SocketAddr> {
            let parsed = texts.iter().map(|text| text.parse());
            parsed.collect::<Result<_, _>>().expect("addresses")
        };
        let open = |errno| {
            move |address: SocketAddr| match address {
                SocketAddr::V4(_) => Ok(address),
                SocketAddr::V6(_) => Err(BindError {
                    id: "tcp".to_owned(),
                    place: Place::Ip(address),
                    errno,
                }),
            }
        };
        let both = addresses(&["[::1]:1883", "127.0.0.1:1883"]);
        for errno in [Errno::ADDRNOTAVAIL, Errno::AFNOSUPPORT] {
            let opened = open_each(both.clone(), open(errno)).expect("one of them is there");
            assert_eq!(opened, both[1..]);
            open_each(both[..1].to_vec(), open(errno)).expect_err("there is no other");
        }
        open_each(both, open(Errno::ADDRINUSE)).expect_err("it is taken");
        // a documentation address (RFC 3849), which an interface might get later
        let late = addresses(&["[2001:db8::1]:1883", "127.0.0.1:1883"]);
        open_each(late, open(Errno::ADDRNOTAVAIL)).expect_err("it is not there yet");
    }

    #[test]
    fn an_address_is_taken_before_any_shard_listens() {
        let bound = bind("tcp", any()).expect("a free port");
        assert!(bind("tcp-2", address_of(&bound)).is_err());
    }

    #[test]
    fn what_is_accepted_is_asked_whether_its_client_is_there() {
        let bound = bind("tcp", any()).expect("a free port");
        let listener = bound.open(0).expect("a socket").expect("of this shard");
        let _client = std::net::TcpStream::connect(address_of(&bound)).expect("a connection");
        let accepted = rustix::net::accept(&listener).expect("it was connected");
        assert!(sockopt::socket_keepalive(&accepted).expect("a socket"));
        let idle = sockopt::tcp_keepidle(&accepted).expect("a socket");
        assert_eq!(idle, PROBES_AFTER);
        assert!(sockopt::tcp_nodelay(&accepted).expect("a socket"));
    }

    struct Folder(PathBuf);

    impl Folder {
        fn new(name: &str) -> Self {
            let path = std::env::temp_dir().join(format!("corqtt-{name}-{}", std::process::id()));
            std::fs::create_dir_all(&path).expect("a folder");
            Self(path)
        }
    }

    impl Drop for Folder {
        fn drop(&mut self) {
            drop(std::fs::remove_dir_all(&self.0));
        }
    }

    #[test]
    fn a_unix_socket_is_accepted_by_the_first_shard_only() {
        let folder = Folder::new("first");
        let bound = bind_unix("unix", &folder.0.join("mqtt.sock"), 0o660).expect("a socket");
        assert!(bound.open(0).expect("a descriptor").is_some());
        assert!(bound.open(1).expect("nothing to do").is_none());
    }

    #[test]
    fn a_unix_socket_in_use_is_refused_and_a_left_one_replaced() {
        let folder = Folder::new("left");
        let path = folder.0.join("mqtt.sock");
        let bound = bind_unix("unix", &path, 0o660).expect("a socket");
        let refused = bind_unix("unix-2", &path, 0o660).expect_err("somebody listens");
        assert_eq!(refused.errno, Errno::ADDRINUSE);
        assert!(refused.to_string().contains("mqtt.sock"), "{refused}");
        drop(bound);
        assert!(!path.exists());
        let left = std::os::unix::net::UnixListener::bind(&path).expect("a socket");
        drop(left);
        assert!(path.exists());
        bind_unix("unix", &path, 0o660).expect("what was left is replaced");
    }

    #[test]
    fn a_unix_socket_that_another_broker_put_there_stays() {
        let folder = Folder::new("other");
        let path = folder.0.join("mqtt.sock");
        let bound = bind_unix("unix", &path, 0o660).expect("a socket");
        std::fs::rename(&path, folder.0.join("old.sock")).expect("it is there");
        let other = bind_unix("unix-2", &path, 0o660).expect("a socket of its own");
        drop(bound);
        assert!(path.exists());
        drop(other);
        assert!(!path.exists());
    }

    #[test]
    fn a_unix_socket_has_its_mode_whatever_the_umask() {
        let folder = Folder::new("mode");
        let path = folder.0.join("mqtt.sock");
        let _bound = bind_unix("unix", &path, 0o660).expect("a socket");
        let mode = std::fs::metadata(&path)
            .expect("it is there")
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o660);
    }

    #[test]
    fn a_file_that_is_no_socket_stays() {
        let folder = Folder::new("file");
        let path = folder.0.join("mqtt.sock");
        std::fs::write(&path, "mine").expect("a file");
        let refused = bind_unix("unix", &path, 0o660).expect_err("a file is there");
        assert!(refused.to_string().contains("no socket"), "{refused}");
        assert!(path.exists());
    }
}
