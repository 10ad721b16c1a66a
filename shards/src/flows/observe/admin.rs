// SPDX-License-Identifier: Apache-2.0
//! Answers the queries of `corqtt_port::admin`, for programs that were written against them. The broker itself sends
//! [probes](crate::Probe), which call the same methods.

use std::collections::BTreeSet;

use corqtt_port::admin::{Answer, Ask, Client, Query, Reply};
use corqtt_port::inspect::{Request, Response, Scanned};
use corqtt_port::mailbox::Sender;

use crate::caller::Caller;
use crate::event_loop::message::ToShard;
use crate::observe::listing::Cost;
use crate::observe::probe::ClientReport;
use crate::routed::Source;
use crate::shard::Shard;
use crate::slot::SessionSlot;

impl Shard {
    pub(crate) fn handle_admin(&mut self, Query { id, ask, reply }: Query) {
        let answer = match ask {
            Ask::Numbers => Answer::Numbers(Box::new(self.snapshot_metrics())),
            Ask::Client(client_id) => {
                let session = self.find_client(&client_id);
                Answer::Client(session.map(|at| Box::new(self.client(at))))
            }
            Ask::Disconnect(client_id) if self.disconnect_by_order(&client_id) => Answer::Done,
            Ask::Disconnect(_) => Answer::NotHere,
            Ask::Ban(entry) => return self.ban(&entry, true, Caller::BanQuery(id, reply)),
            Ask::Unban(entry) => return self.ban(&entry, false, Caller::BanQuery(id, reply)),
            Ask::Inspect(request) => return self.inspect(request, id, reply),
            Ask::Bans => Answer::Bans(self.access.bans().list()),
            Ask::Publish(message) => {
                self.publish_own(&message);
                self.report_inline(&message);
                Answer::Done
            }
            Ask::System(mut messages) => {
                if !self.publish_system(&mut messages) {
                    let ask = Ask::System(messages);
                    let rest = ToShard::Admin(Query { id, ask, reply });
                    return self.inbox.put_back(rest);
                }
                Answer::Done
            }
        };
        reply.push(Reply { id, answer });
    }

    fn inspect(&mut self, request: Request, id: u64, reply: Sender<Reply>) {
        let (cost, caller) = (&mut Cost::default(), Caller::Inspection(id, reply.clone()));
        let clients = |reports: Vec<ClientReport>, matched, next| {
            Response::Clients(Scanned {
                rows: reports.into_iter().map(|report| report.details).collect(),
                matched,
                next,
            })
        };
        let response = match request {
            Request::Clients(scan) => {
                let step = self.scan_clients(&scan, cost);
                clients(step.rows, step.matched, step.next)
            }
            Request::Client(client_id) => match self.report_client(&client_id, cost) {
                Some(report) => clients(vec![report], 1, None),
                None => Response::NotHere,
            },
            Request::Filters(scan) => {
                Response::Names(self.scan_filters(&scan, &BTreeSet::new(), cost))
            }
            Request::Subscribers(all) => Response::Counts(self.count_subscribers(&all, cost)),
            Request::Retained { from, search } => {
                let step = self.scan_retained(&from, &search, cost);
                Response::Retained {
                    messages: step.messages.into(),
                    next: step.next,
                    total: step.total,
                }
            }
            Request::Tree(window, cursor) => Response::Tree(self.scan_tree(&window, cursor, cost)),
            Request::Disconnects(search) => {
                Response::Disconnects(self.find_disconnects(&search, cost))
            }
            Request::IsBanned(entry) if self.access.bans().contains(&entry) => Response::Done,
            Request::IsBanned(_) => Response::NotHere,
            Request::ReadTap(tap) => match self.operators.read_tap(tap) {
                Some((all, dropped)) => {
                    let messages = all.into_iter().map(|tapped| (tapped.message, tapped.at_ms));
                    Response::Tapped(messages.collect(), dropped)
                }
                None => Response::NotHere,
            },
            Request::CloseTap(tap) => {
                self.close_tap(tap);
                Response::Done
            }
            Request::OpenTap { tap, filter } => return self.open_tap(tap, &filter, caller),
            Request::EndSession(client_id) => return self.end_session_by_order(&client_id, caller),
            Request::Publish(message) => {
                return self.publish_by_order(message, Source::Operator, caller);
            }
            Request::RemoveRetained(message) => {
                return self.publish_by_order(message, Source::Removal, caller);
            }
        };
        self.budget.spend(cost.cost());
        let answer = Answer::Inspected(response);
        reply.push(Reply { id, answer });
    }

    fn client(&self, at: SessionSlot) -> Client {
        let slot = &self.sessions[at];
        let session = &slot.session;
        let connection = self.connections.get(slot.connection);
        Client {
            client_id: session.client_id().into(),
            username: session.username().map(Into::into),
            online: session.is_connected(),
            remote: connection.map(|connection| connection.peer.to_string().into()),
            filters: self
                .router
                .topics()
                .subscriptions(at.key())
                .map(|(filter, _)| filter.into())
                .collect(),
            queued: session.queue_len(),
            inflight: session.inflight_len(),
            protocol_version: session.version() as u8,
        }
    }
}
