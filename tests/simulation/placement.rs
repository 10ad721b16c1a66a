// SPDX-License-Identifier: Apache-2.0
//! Tries every placement of publisher and subscribers on three nodes, and every order of subscribing and joining,
//! without faults. Each message must arrive as it would on a single node.

use anyhow::Context;

use super::history::What;
use super::node::Node;
use super::world::{FOUNDED_MS, LAST_MS, NODES, Visit, World};

/// How a message reaches its subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Plain,
    Wildcard,
    /// All subscribers are members of one shared group.
    Shared,
    /// The publisher is also its node's subscriber, with No Local.
    NoLocal,
    /// The subscribers subscribe after the message was retained.
    Retained,
    Will,
}

const WAYS: [Way; 6] = [
    Way::Plain,
    Way::Wildcard,
    Way::Shared,
    Way::NoLocal,
    Way::Retained,
    Way::Will,
];

/// One message and its subscribers.
#[derive(Debug)]
struct Case {
    way: Way,
    qos: u8,
    publisher: usize,
    /// By node: how many nodes have joined when its subscriber subscribes; 0 for no subscription.
    subscribed: [usize; NODES],
    topic: String,
    /// The message, once it is published.
    what: Option<What>,
}

impl Case {
    fn filter(&self) -> String {
        match self.way {
            Way::Wildcard => self.topic.replace("/x", "/+"),
            Way::Shared => format!("$share/g/{}", self.topic),
            _ => self.topic.clone(),
        }
    }

    fn options(&self) -> u8 {
        self.qos | u8::from(self.way == Way::NoLocal) << 2
    }

    /// Describes the violation, if `times` is not the right number of deliveries for each node.
    fn judge(&self, times: [usize; NODES]) -> Option<String> {
        let wants = |node: usize| {
            let is_own = self.way == Way::NoLocal && node == self.publisher;
            self.subscribed[node] > 0 && !is_own
        };
        let is_right = if self.way == Way::Shared {
            let wanted = (0..NODES).all(|node| times[node] <= usize::from(wants(node)));
            wanted && times.iter().sum::<usize>() == 1
        } else {
            (0..NODES).all(|node| times[node] == usize::from(wants(node)))
        };
        (!is_right).then(|| format!("placement: {self:?} came {times:?} times"))
    }
}

/// All values of [`Case::subscribed`]. A node's subscriber can subscribe only once that node has joined.
fn orders() -> Vec<[usize; NODES]> {
    let mut orders = vec![[0; NODES]];
    for node in 0..NODES {
        let more = orders.iter().flat_map(|order| {
            (node + 1..=NODES).map(move |joined| {
                let mut order = *order;
                order[node] = joined;
                order
            })
        });
        let more: Vec<_> = more.collect();
        orders.extend(more);
    }
    // drop the case without any subscriber
    orders.remove(0);
    orders
}

fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for way in WAYS {
        for subscribed in orders() {
            for (publisher, qos) in (0..NODES).flat_map(|node| (0..=2).map(move |qos| (node, qos)))
            {
                cases.push(Case {
                    way,
                    qos,
                    publisher,
                    subscribed,
                    topic: format!("case/{}/x", cases.len()),
                    what: None,
                });
            }
        }
    }
    cases
}

impl World {
    /// Runs all cases in one cluster, each on a topic of its own.
    pub(super) fn place(mut self) -> anyhow::Result<(String, Vec<String>)> {
        let mut cases = cases();
        let mut subscribers = Vec::new();
        for joined in 1..=NODES {
            self.start(joined - 1)?;
            let are_open = |world: &Self| world.nodes[..joined].iter().all(Node::is_open);
            anyhow::ensure!(
                self.turn_until(FOUNDED_MS, are_open),
                "a node does not join"
            );
            subscribers.push(self.client(joined - 1, None)?);
            for case in cases.iter().filter(|case| case.way != Way::Retained) {
                for (node, subscriber) in subscribers.iter().enumerate() {
                    if case.subscribed[node] == joined {
                        self.subscribe(*subscriber, &case.filter(), case.options());
                    }
                }
            }
            self.settle()?;
        }
        let publishers = (0..NODES).map(|node| self.client(node, None));
        let publishers = publishers.collect::<anyhow::Result<Vec<_>>>()?;
        for case in &mut cases {
            let publisher = match case.way {
                Way::NoLocal => subscribers[case.publisher],
                _ => publishers[case.publisher],
            };
            case.what = Some(if case.way == Way::Will {
                let will = Some((case.topic.as_str(), case.qos));
                let testator = self.client(case.publisher, will)?;
                self.leave(testator);
                What::Will(testator)
            } else {
                let retain = case.way == Way::Retained;
                What::Publish(self.publish(publisher, &case.topic, case.qos, retain))
            });
        }
        self.settle()?;
        for case in cases.iter().filter(|case| case.way == Way::Retained) {
            for (node, subscriber) in subscribers.iter().enumerate() {
                if case.subscribed[node] > 0 {
                    self.subscribe(*subscriber, &case.filter(), case.options());
                }
            }
        }
        self.settle()?;
        let received = &self.history.received;
        let wrong = cases.iter().filter_map(|case| {
            let times = subscribers.iter().map(|subscriber| {
                let own = received.iter().filter(|of| of.connection == *subscriber);
                own.filter(|of| Some(&of.what) == case.what.as_ref())
                    .count()
            });
            let times: Vec<usize> = times.collect();
            case.judge(times.try_into().ok()?)
        });
        let wrong: Vec<String> = wrong.collect();
        Ok((format!("{} placements", cases.len()), wrong))
    }

    /// Connects a new client and waits for its CONNACK. `will` is a topic and a QoS.
    fn client(&mut self, node: usize, will: Option<(&str, u8)>) -> anyhow::Result<usize> {
        let visit = Visit {
            client_id: format!("client{}", self.history.connections.len()),
            node,
            will: will.map(|(topic, qos)| (topic.to_owned(), qos)),
            ..Visit::default()
        };
        let connection = self.connect(visit);
        let connection = connection.context("a node that is open takes connections")?;
        let is_live = |world: &Self| world.history.is_live(connection);
        anyhow::ensure!(self.turn_until(FOUNDED_MS, is_live), "no CONNACK comes");
        Ok(connection)
    }

    /// Runs until all requests are answered and the messages in flight have arrived.
    fn settle(&mut self) -> anyhow::Result<()> {
        let is_answered = |world: &Self| world.unanswered().is_none();
        if !self.turn_until(FOUNDED_MS, is_answered) {
            anyhow::bail!(self.unanswered().unwrap_or_default());
        }
        self.turn_until(LAST_MS, |_| false);
        Ok(())
    }
}
