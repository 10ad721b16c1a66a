// SPDX-License-Identifier: Apache-2.0
//! Links between two endpoints on loopback: who gets one, and what arrives when they break.

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corqtt_quic::{
    Accepted, Arrival, Arrivals, CumulativeAck, Endpoint, Identity, Incoming, Link, LinkError,
    Opening, Request, Stream,
};
use rcgen::{BasicConstraints, Certificate, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::task::JoinSet;

const SECRET: &str = "a secret of the tests";
const OTHER: &str = "another secret of the tests";

fn secrets(secrets: &[&str]) -> Identity {
    Identity::of_secrets(secrets).expect("they are long enough")
}

fn endpoint(identity: &Identity) -> Arc<Endpoint> {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
    Arc::new(Endpoint::new(socket, identity).expect("an endpoint"))
}

/// Admits the next caller, and returns its hello and its arrivals.
async fn admit(endpoint: &Endpoint) -> Result<(Bytes, Arrivals), LinkError> {
    let caller = endpoint.accept().await.expect("it is open");
    let handshake = caller.handshake().await?;
    let hello = Bytes::copy_from_slice(handshake.hello());
    Ok((hello, handshake.admit(b"acceptor").await?))
}

/// Establishes a link from `dialer` to `acceptor`, and returns both ends.
async fn link(dialer: &Endpoint, acceptor: &Endpoint) -> (Link, Arrivals) {
    let address = acceptor.address().expect("it is bound");
    let (link, admitted) = tokio::join!(dialer.dial(address, b"dialer"), admit(acceptor));
    let link = link.expect("a link");
    let (hello, arrivals) = admitted.expect("a link");
    assert_eq!(hello, &b"dialer"[..]);
    assert_eq!(link.answer(), b"acceptor");
    (link, arrivals)
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
}

fn run(test: impl Future<Output = ()>) {
    let runtime = runtime();
    let limited = async { tokio::time::timeout(Duration::from_secs(60), test).await };
    runtime.block_on(limited).expect("it ends in time");
}

#[test]
fn both_ends_need_the_secret() {
    run(async {
        let (own, stranger) = (endpoint(&secrets(&[SECRET])), endpoint(&secrets(&[OTHER])));
        for (dialer, acceptor) in [(&own, &stranger), (&stranger, &own)] {
            let address = acceptor.address().expect("it is bound");
            let (link, admitted) = tokio::join!(dialer.dial(address, b"hello"), admit(acceptor));
            assert!(matches!(link, Err(LinkError::Connection(_))), "{link:?}");
            let error = admitted.expect_err("the keys differ");
            assert!(error.is_tls_refusal(), "{error:?}");
        }
        // a peer that accepts our key but presents an unknown key is refused by us
        let tolerant = endpoint(&secrets(&[OTHER, SECRET]));
        for (dialer, acceptor) in [(&own, &tolerant), (&tolerant, &own)] {
            let address = acceptor.address().expect("it is bound");
            let admitted = async {
                match admit(acceptor).await {
                    // the acceptor has not heard the dialer's refusal yet
                    Ok((_, arrivals)) => arrivals.next().await.err(),
                    Err(error) => Some(error),
                }
            };
            let (link, admitted) = tokio::join!(dialer.dial(address, b"hello"), admitted);
            assert!(matches!(link, Err(LinkError::Connection(_))), "{link:?}");
            let error = admitted.expect("one key is unknown");
            assert!(error.is_tls_refusal(), "{error:?}");
        }
    });
}

#[test]
fn a_caller_that_stops_during_the_handshake_is_not_taken_for_a_stranger() {
    run(async {
        let [dialer, acceptor] = [(); 2].map(|()| endpoint(&secrets(&[SECRET])));
        let address = acceptor.address().expect("it is bound");
        let accepting = async {
            let caller = acceptor.accept().await.expect("it is open");
            tokio::join!(caller.handshake(), dialer.close()).0
        };
        let (_, pending) = tokio::join!(dialer.dial(address, b"hello"), accepting);
        let error = pending.expect_err("the dialer has stopped");
        assert!(!error.is_tls_refusal(), "{error:?}");
    });
}

/// Links `dialer` to `acceptor` through a third endpoint, which relays for as long as the returned set lives.
async fn link_through_relay(
    dialer: &Endpoint,
    acceptor: &Endpoint,
) -> (Result<Link, LinkError>, Option<Arrivals>, JoinSet<()>) {
    let relay = endpoint(&secrets(&[SECRET, OTHER]));
    // nothing listens there
    let nowhere = "127.0.0.1:1".parse().expect("an address");
    let tunnel = async |from: &Endpoint, to: &Endpoint| {
        let (link, arrivals) = link(from, to).await;
        let accepting = async { request(&arrivals).await.accept_tunnel().await };
        let (near, far) = tokio::join!(link.request_tunnel(b"tunnel"), accepting);
        (near.expect("a tunnel"), far.expect("a tunnel"))
    };
    let (first, back) = tunnel(dialer, &relay).await;
    let (onward, last) = tunnel(&relay, acceptor).await;
    let mut relaying = JoinSet::new();
    relaying.spawn(back.splice(onward));
    let admitted = async {
        let caller = acceptor.accept_through(last, nowhere).await?;
        caller.handshake().await.ok()?.admit(b"acceptor").await.ok()
    };
    let dialled = dialer.dial_through(Some(first), nowhere, b"dialer");
    let (link, arrivals) = tokio::join!(dialled, admitted);
    (link, arrivals, relaying)
}

#[test]
fn a_relayed_link_carries_more_than_its_window_and_ends_with_its_relay() {
    run(async {
        let [dialer, acceptor] = [(); 2].map(|()| endpoint(&secrets(&[SECRET])));
        let (link, arrivals, relaying) = link_through_relay(&dialer, &acceptor).await;
        let (link, arrivals) = (link.expect("a link"), arrivals.expect("a link"));
        assert!(link.is_relayed());
        let body = Vec::from_iter((0..1_000_000u32).flat_map(u32::to_le_bytes));
        let echo = async {
            let request = request(&arrivals).await;
            let body = request.body().clone();
            request.answer(&body).await.expect("the link is up");
        };
        let (answer, ()) = tokio::join!(link.request(&body), echo);
        assert!(answer.expect("an answer") == body);
        drop(relaying);
        let cause = link.closed().await;
        let has_timed_out = matches!(
            cause,
            LinkError::Connection(quinn::ConnectionError::TimedOut)
        );
        assert!(!has_timed_out, "the end of the tunnel was not noticed");
    });
}

#[test]
fn the_ends_of_a_relayed_link_prove_their_secret_to_each_other() {
    run(async {
        // each end accepts the relay, and the acceptor presents a key that the dialer does not know
        let (dialer, acceptor) = (secrets(&[SECRET]), secrets(&[OTHER, SECRET]));
        let (dialer, acceptor) = (endpoint(&dialer), endpoint(&acceptor));
        let (link, ..) = link_through_relay(&dialer, &acceptor).await;
        assert!(matches!(link, Err(LinkError::Connection(_))), "{link:?}");
    });
}

#[test]
fn a_secret_is_changed_node_by_node() {
    run(async {
        let old = endpoint(&secrets(&[SECRET]));
        let both = endpoint(&secrets(&[SECRET, OTHER]));
        link(&old, &both).await;
        link(&both, &old).await;
        // `both` now presents the key of the new secret
        both.set_identity(&secrets(&[OTHER, SECRET]));
        old.set_identity(&secrets(&[SECRET, OTHER]));
        link(&both, &old).await;
        link(&old, &both).await;
        old.set_identity(&secrets(&[OTHER]));
        link(&both, &old).await;
        link(&old, &both).await;
    });
}

/// An identity that presents a certificate from `issuer`, and trusts `authority`.
fn certified(
    issuer: &CertifiedIssuer<'_, KeyPair>,
    authority: &CertificateDer<'static>,
) -> Identity {
    let key = KeyPair::generate().expect("a key");
    let certificate = CertificateParams::new(vec!["nodes.test".to_owned()])
        .and_then(|params| params.signed_by(&key, issuer))
        .expect("a certificate");
    let mut roots = RootCertStore::empty();
    roots.add(authority.clone()).expect("an authority");
    let key = PrivateKeyDer::try_from(key.serialize_der()).expect("PKCS#8");
    let chain = vec![certificate.der().clone()];
    Identity::of_certificates(roots, chain, key, "nodes.test").expect("they fit")
}

fn authority() -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().expect("a key");
    CertifiedIssuer::self_signed(params, key).expect("an authority")
}

fn root(issuer: &CertifiedIssuer<'_, KeyPair>) -> CertificateDer<'static> {
    let certificate: &Certificate = issuer.as_ref();
    certificate.der().clone()
}

#[test]
fn certificates_of_the_same_authority_serve_in_place_of_a_secret() {
    run(async {
        let (ours, theirs) = (authority(), authority());
        let (our_root, their_root) = (root(&ours), root(&theirs));
        let first = endpoint(&certified(&ours, &our_root));
        let second = endpoint(&certified(&ours, &our_root));
        link(&first, &second).await;
        // the stranger trusts our authority, but we do not trust the stranger's
        let stranger = endpoint(&certified(&theirs, &our_root));
        let address = first.address().expect("it is bound");
        let (link, admitted) = tokio::join!(stranger.dial(address, b"hello"), admit(&first));
        assert!(link.is_err());
        assert!(admitted.is_err());
        // the same when we dial: a peer with a certificate from another authority
        let address = endpoint(&certified(&theirs, &their_root));
        let at = address.address().expect("it is bound");
        let (link, _) = tokio::join!(first.dial(at, b"hello"), admit(&address));
        assert!(link.is_err());
    });
}

#[test]
fn who_is_refused_hears_why() {
    run(async {
        let (dialer, acceptor) = (endpoint(&secrets(&[SECRET])), endpoint(&secrets(&[SECRET])));
        let refusing = async {
            let caller = acceptor.accept().await.expect("it is open");
            caller
                .handshake()
                .await
                .expect("it knows the secret")
                .refuse("of another cluster");
        };
        let address = acceptor.address().expect("it is bound");
        let (link, ()) = tokio::join!(dialer.dial(address, b"hello"), refusing);
        let error = link.expect_err("it is refused").to_string();
        assert_eq!(error, "refused: of another cluster");
    });
}

#[test]
fn nobody_at_the_address_is_an_error_within_seconds() {
    run(async {
        let silent = UdpSocket::bind("127.0.0.1:0").expect("a port");
        let address = silent.local_addr().expect("it is bound");
        let link = endpoint(&secrets(&[SECRET])).dial(address, b"hello").await;
        assert!(matches!(link, Err(LinkError::Connection(_))), "{link:?}");
    });
}

#[cfg(feature = "doubles")]
#[test]
fn a_peer_gets_its_link_however_many_at_its_address_say_nothing() {
    use std::net::SocketAddr;
    use std::sync::OnceLock;

    use corqtt_quic::doubles::Socket;

    run(async {
        // the acceptor, a peer, and a stranger that validates its address (RFC 9000, section 8.1.2) and then receives
        // nothing
        let ports = [1, 2, 3];
        let sockets = Arc::new(OnceLock::<[Arc<Socket>; 3]>::new());
        let socket = |from: u16| {
            let sockets = sockets.clone();
            let from = SocketAddr::from(([10, 0, 0, 1], from));
            let post = move |to: SocketAddr, bytes: &[u8]| {
                let is_retry = bytes[0] & 0xf0 == 0xf0;
                if to.port() != ports[2] || is_retry {
                    let sockets = sockets.get().expect("all are bound");
                    sockets[usize::from(to.port()) - 1].bring(from, bytes.to_vec());
                }
            };
            Socket::new(from, Box::new(post))
        };
        let all = sockets.get_or_init(|| ports.map(socket));
        let endpoint = |at: usize| {
            let seed = [at as u8; 32];
            Endpoint::simulated(all[at].clone(), seed, &secrets(&[SECRET])).expect("an endpoint")
        };
        let (acceptor, peer, stranger) = (endpoint(0), endpoint(1), Arc::new(endpoint(2)));
        let address = acceptor.address().expect("it is bound");
        let (call, mut called) = tokio::sync::mpsc::unbounded_channel();
        let accepting = async {
            let mut callers = JoinSet::new();
            while let Some(caller) = acceptor.accept().await {
                let _ = call.send(());
                callers.spawn(async {
                    let _arrivals = caller.handshake().await.ok()?.admit(b"acceptor").await;
                    std::future::pending::<Option<()>>().await
                });
            }
        };
        let dialling = async {
            let mut silent = JoinSet::new();
            for _ in 0..64 {
                let stranger = stranger.clone();
                silent.spawn(async move { drop(stranger.dial(address, b"hello").await) });
                called.recv().await.expect("he is heard");
            }
            peer.dial(address, b"hello").await
        };
        tokio::select! {
            () = accepting => {}
            link = dialling => drop(link.expect("a link")),
        }
    });
}

#[test]
fn a_link_to_a_former_process_ends_with_the_next_packet() {
    let (address_sender, address) = std::sync::mpsc::channel();
    let (stop, stopped) = tokio::sync::oneshot::channel();
    // the previous process has its own runtime, and ends without closing its links
    let former = std::thread::spawn(move || {
        runtime().block_on(async {
            let acceptor = endpoint(&secrets(&[SECRET]));
            let _ = address_sender.send(acceptor.address().expect("it is bound"));
            let _admitted = admit(&acceptor).await.expect("a link");
            let _ = stopped.await;
        });
    });
    let address = address.recv().expect("it is bound");
    run(async {
        let dialer = endpoint(&secrets(&[SECRET]));
        let link = dialer.dial(address, b"dialer").await.expect("a link");
        let _ = stop.send(());
        former.join().expect("it ends");
        let socket = UdpSocket::bind(address).expect("its port is free");
        let _next = Endpoint::new(socket, &secrets(&[SECRET])).expect("an endpoint");
        let begun = std::time::Instant::now();
        link.request(b"who is there?").await.expect_err("nobody");
        assert!(begun.elapsed() < Duration::from_secs(2));
    });
}

#[test]
fn a_request_is_answered() {
    run(async {
        let (dialer, acceptor) = (endpoint(&secrets(&[SECRET])), endpoint(&secrets(&[SECRET])));
        let (link, arrivals) = link(&dialer, &acceptor).await;
        let body = vec![7; 3 << 20];
        let answering = async {
            let request = request(&arrivals).await;
            let length = request.body().len().to_string();
            request
                .answer(length.as_bytes())
                .await
                .expect("the link is there");
        };
        let (answer, ()) = tokio::join!(link.request(&body), answering);
        assert_eq!(
            answer.expect("an answer"),
            body.len().to_string().as_bytes()
        );
    });
}

#[test]
fn a_small_request_takes_one_packet() {
    const REQUESTS: u64 = 200;
    run(async {
        let (dialer, acceptor) = (endpoint(&secrets(&[SECRET])), endpoint(&secrets(&[SECRET])));
        let (link, arrivals) = link(&dialer, &acceptor).await;
        let before = link.metrics().sent_packets;
        for _ in 0..REQUESTS {
            let answering = async {
                let request = request(&arrivals).await;
                // as a broker does, which waits for its disk
                tokio::task::yield_now().await;
                request.answer(b"yes").await.expect("the link is there");
            };
            let (answer, ()) = tokio::join!(link.request(b"well?"), answering);
            assert_eq!(answer.expect("an answer"), &b"yes"[..]);
            tokio::task::yield_now().await;
        }
        // a few more probe the path, or only acknowledge
        let sent = link.metrics().sent_packets - before;
        assert!(sent < REQUESTS * 3 / 2, "{sent} packets");
    });
}

async fn request(arrivals: &Arrivals) -> Request {
    let begun = arrivals.next().await.expect("a request");
    match begun.read().await {
        Ok(Arrival::Request(request)) => request,
        other => panic!("{other:?}"),
    }
}

async fn stream(arrivals: &Arrivals) -> Opening {
    let begun = arrivals.next().await.expect("a stream");
    match begun.read().await {
        Ok(Arrival::Stream(opening)) => opening,
        other => panic!("{other:?}"),
    }
}

/// The receiving end of a stream.
#[derive(Default)]
struct Receiver {
    incoming: Incoming,
    bytes: Vec<u8>,
    repeats: u32,
}

impl Receiver {
    /// Reads `frames` frames, or until entry `end` has arrived. Reports all but the last three entries as durable.
    async fn take(&mut self, arrivals: &Arrivals, frames: usize, end: u64) {
        let opening = stream(arrivals).await;
        assert_eq!(opening.header(), b"stream 1");
        let accepted = opening
            .accept(&mut self.incoming)
            .await
            .expect("the link is there");
        let Accepted {
            missing,
            frames: mut reader,
            writer,
            marks: acks,
        } = accepted;
        assert_eq!(missing, 0);
        let writing = tokio::spawn(writer.run());
        for _ in 0..frames {
            let frame = reader.next().await.expect("a frame");
            let known = self.incoming.handle_frame(&frame).expect("in order");
            self.repeats += known;
            if known == 0 {
                self.bytes.extend_from_slice(&frame.body);
            }
            let received = self.incoming.received();
            let durable = received.saturating_sub(3);
            self.incoming.finish(received, durable, &[]);
            acks.ack(received, durable, &[]);
            if received == end {
                break;
            }
        }
        writing.abort();
    }
}

#[test]
fn every_entry_arrives_once_and_in_order_however_often_the_link_breaks() {
    run(async {
        let (dialer, acceptor) = (endpoint(&secrets(&[SECRET])), endpoint(&secrets(&[SECRET])));
        let stream = Arc::new(Stream::new(64 << 20));
        let mut receiver = Receiver::default();
        let mut expected = Vec::new();
        for pass in 0..20u8 {
            for n in 0..50u8 {
                // a mix of small and large bodies
                let body = vec![pass ^ n; if n % 16 == 0 { 70_000 } else { usize::from(n) }];
                expected.extend_from_slice(&body);
                stream.push(1, 0, body.into()).expect("there is room");
            }
            let (link, arrivals) = link(&dialer, &acceptor).await;
            let carrying = {
                let (stream, link) = (stream.clone(), link.clone());
                tokio::spawn(async move { link.carry(&stream, b"stream 1", |_| ()).await })
            };
            let frames = if pass == 19 { usize::MAX } else { 40 };
            receiver.take(&arrivals, frames, 1000).await;
            arrivals.close("broken");
            carrying.await.expect("it returns");
        }
        assert_eq!(receiver.incoming.received(), 1000);
        assert_eq!(receiver.repeats, 0);
        assert_eq!(receiver.bytes, expected);
    });
}

/// Carries a stream while another future runs, and returns that future's output.
async fn beside<T>(
    link: &Link,
    stream: &Stream,
    on_ack: impl FnMut(&CumulativeAck),
    test: impl Future<Output = T>,
) -> T {
    tokio::select! {
        error = link.carry(stream, b"stream 1", on_ack) => panic!("{error}"),
        done = test => done,
    }
}

#[test]
fn marks_and_verdicts_come_back_and_make_room() {
    run(async {
        let (dialer, acceptor) = (endpoint(&secrets(&[SECRET])), endpoint(&secrets(&[SECRET])));
        let (link, arrivals) = link(&dialer, &acceptor).await;
        let outgoing = Stream::new(80);
        assert_eq!(outgoing.push(3, 9, Bytes::from_static(&[1; 40])), Ok(1));
        assert!(outgoing.push(1, 9, Bytes::new()).is_err());
        let (seen, mut acks) = tokio::sync::mpsc::unbounded_channel::<CumulativeAck>();
        let on_ack = |ack: &CumulativeAck| {
            let _ = seen.send(ack.clone());
        };
        let receiving = async {
            let mut incoming = Incoming::default();
            let accepted = stream(&arrivals).await.accept(&mut incoming).await;
            let mut accepted = accepted.expect("the link is there");
            let frame = accepted.frames.next().await.expect("a frame");
            assert_eq!((frame.first, frame.count, frame.applied), (1, 3, 9));
            accepted.marks.ack(2, 1, &[(2, 0x97)]);
            accepted.marks.ack(3, 3, &[(3, 0x80)]);
            let seen = async {
                let mut verdicts = Vec::new();
                loop {
                    let ack = acks.recv().await.expect("an ack");
                    verdicts.extend(ack.verdicts);
                    if ack.kept == 3 {
                        break verdicts;
                    }
                }
            };
            tokio::select! {
                error = accepted.writer.run() => panic!("{error}"),
                verdicts = seen => assert_eq!(verdicts, [(2, 0x97), (3, 0x80)]),
            }
        };
        beside(&link, &outgoing, on_ack, receiving).await;
        assert_eq!(outgoing.outgoing().bytes(), 0);
        assert_eq!(outgoing.push(1, 9, Bytes::new()), Ok(4));
    });
}

#[test]
fn a_verdict_whose_mark_was_lost_with_its_link_comes_with_the_next_one() {
    run(async {
        let (dialer, acceptor) = (endpoint(&secrets(&[SECRET])), endpoint(&secrets(&[SECRET])));
        let outgoing = Stream::new(1 << 20);
        outgoing.push(2, 0, Bytes::new()).expect("there is room");
        let mut incoming = Incoming::default();
        {
            let (link, arrivals) = link(&dialer, &acceptor).await;
            let receiving = async {
                let accepted = stream(&arrivals).await.accept(&mut incoming).await;
                let frame = accepted.expect("the link is there").frames.next().await;
                incoming
                    .handle_frame(&frame.expect("a frame"))
                    .expect("in order");
                // the ack with this verdict is never written to the link
                incoming.finish(2, 2, &[(2, 0x97)]);
            };
            beside(&link, &outgoing, |_| (), receiving).await;
            link.close("broken");
        }
        let (link, arrivals) = link(&dialer, &acceptor).await;
        let (seen, mut acks) = tokio::sync::mpsc::unbounded_channel::<CumulativeAck>();
        let on_ack = |ack: &CumulativeAck| {
            let _ = seen.send(ack.clone());
        };
        let receiving = async {
            let accepted = stream(&arrivals).await.accept(&mut incoming).await;
            let writer = accepted.expect("the link is there").writer;
            tokio::select! {
                error = writer.run() => panic!("{error}"),
                ack = acks.recv() => ack.expect("an ack"),
            }
        };
        let ack = beside(&link, &outgoing, on_ack, receiving).await;
        assert_eq!(ack, incoming.ack());
        assert_eq!(ack.verdicts, [(2, 0x97)]);
    });
}

#[test]
fn a_request_is_answered_while_no_shards_stream_is_read() {
    const SHARDS: u64 = 64;
    /// The flow-control window of one stream, in bytes.
    const WINDOW: u64 = 2 << 20;
    run(async {
        let (dialer, acceptor) = (endpoint(&secrets(&[SECRET])), endpoint(&secrets(&[SECRET])));
        let (link, arrivals) = link(&dialer, &acceptor).await;
        let body = Bytes::from(vec![7; 9 << 20]);
        let mut carrying = JoinSet::new();
        for _ in 0..SHARDS {
            let stream = Stream::new(usize::MAX);
            stream.push(1, 0, body.clone()).expect("there is room");
            let link = link.clone();
            carrying.spawn(async move { link.carry(&stream, b"", |_| ()).await });
        }
        let answering = async {
            let mut unread = Vec::new();
            loop {
                let begun = arrivals.next().await.expect("the link is there");
                match begun.read().await.expect("the link is there") {
                    Arrival::Stream(opening) => {
                        let accepted = opening.accept(&mut Incoming::default()).await;
                        unread.push(accepted.expect("the link is there"));
                    }
                    Arrival::Request(request) => {
                        request.answer(b"").await.expect("the link is there");
                    }
                }
            }
        };
        let asking = async {
            let mut are_full = false;
            while !are_full {
                are_full = link.metrics().sent_bytes > SHARDS * WINDOW;
                link.request(b"?").await.expect("an answer");
            }
        };
        tokio::select! {
            () = answering => {}
            () = asking => {}
        }
    });
}

#[test]
fn an_idle_stream_tells_the_applied_index() {
    run(async {
        let (dialer, acceptor) = (endpoint(&secrets(&[SECRET])), endpoint(&secrets(&[SECRET])));
        let (link, arrivals) = link(&dialer, &acceptor).await;
        let outgoing = Stream::new(1);
        let receiving = async {
            let mut incoming = Incoming::default();
            let accepted = stream(&arrivals).await.accept(&mut incoming).await;
            let mut accepted = accepted.expect("the link is there");
            for applied in [7, 9] {
                outgoing.set_applied(applied);
                let frame = accepted.frames.next().await.expect("a frame");
                assert_eq!((frame.count, frame.applied), (0, applied));
                assert_eq!(incoming.handle_frame(&frame), Ok(0));
            }
        };
        beside(&link, &outgoing, |_| (), receiving).await;
    });
}

#[test]
fn a_request_that_is_given_up_is_not_taken_for_a_whole_one() {
    run(async {
        let (dialer, acceptor) = (endpoint(&secrets(&[SECRET])), endpoint(&secrets(&[SECRET])));
        let (link, arrivals) = link(&dialer, &acceptor).await;
        // larger than a stream's flow-control window, so the request is still incomplete when it is cancelled
        let body = vec![7; 24 << 20];
        let begun = async {
            let begun = arrivals.next().await.expect("a request");
            tokio::task::yield_now().await;
            begun
        };
        let begun = tokio::select! {
            answer = link.request(&body) => panic!("{answer:?}"),
            begun = begun => begun,
        };
        assert!(matches!(begun.read().await, Err(LinkError::Ended)));
        // a request that is dropped unanswered is an error, not an empty answer
        let unanswered = async {
            let begun = arrivals.next().await.expect("a request");
            drop(begun.read().await.expect("it is whole"));
        };
        let (answer, ()) = tokio::join!(link.request(b"?"), unanswered);
        assert!(matches!(answer, Err(LinkError::Ended)), "{answer:?}");
    });
}
