// SPDX-License-Identifier: Apache-2.0
//! Tries every placement of publisher and subscribers on three nodes, and every order of subscribing and joining,
//! without faults. Each message must arrive as it would on a single node.

use anyhow::Context;

use super::history::What;
use super::node::Node;
use super::world::{ConnectOptions, DELIVERY_MS, FOUNDED_MS, NODES, World};

/// How a message reaches its subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Delivery {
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

const DELIVERIES: [Delivery; 6] = [
    Delivery::Plain,
    Delivery::Wildcard,
    Delivery::Shared,
    Delivery::NoLocal,
    Delivery::Retained,
    Delivery::Will,
];

/// One message and its subscribers.
#[derive(Debug)]
struct Case {
    delivery: Delivery,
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
        match self.delivery {
            Delivery::Wildcard => self.topic.replace("/x", "/+"),
            Delivery::Shared => format!("$share/g/{}", self.topic),
            _ => self.topic.clone(),
        }
    }

    fn options(&self) -> u8 {
        self.qos | u8::from(self.delivery == Delivery::NoLocal) << 2
    }

    /// Describes the violation, if `times` is not the right number of deliveries for each node.
    fn judge(&self, times: [usize; NODES]) -> Option<String> {
        let wants = |node: usize| {
            let is_own = self.delivery == Delivery::NoLocal && node == self.publisher;
            self.subscribed[node] > 0 && !is_own
        };
        let is_right = if self.delivery == Delivery::Shared {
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
    for delivery in DELIVERIES {
        for subscribed in orders() {
            for (publisher, qos) in (0..NODES).flat_map(|node| (0..=2).map(move |qos| (node, qos)))
            {
                cases.push(Case {
                    delivery,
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
            for case in cases
                .iter()
                .filter(|case| case.delivery != Delivery::Retained)
            {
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
            let publisher = match case.delivery {
                Delivery::NoLocal => subscribers[case.publisher],
                _ => publishers[case.publisher],
            };
            case.what = Some(if case.delivery == Delivery::Will {
                let will = Some((case.topic.as_str(), case.qos));
                let will_client = self.client(case.publisher, will)?;
                self.leave(will_client);
                What::Will(will_client)
            } else {
                let retain = case.delivery == Delivery::Retained;
                What::Publish(self.publish(publisher, &case.topic, case.qos, retain))
            });
        }
        self.settle()?;
        for case in cases
            .iter()
            .filter(|case| case.delivery == Delivery::Retained)
        {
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
                let own = received
                    .iter()
                    .filter(|each| each.connection == *subscriber);
                own.filter(|each| Some(&each.what) == case.what.as_ref())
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
        let options = ConnectOptions {
            client_id: format!("client{}", self.history.connections.len()),
            node,
            will: will.map(|(topic, qos)| (topic.to_owned(), qos)),
            ..ConnectOptions::default()
        };
        let connection = self.connect(options);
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
        self.turn_until(DELIVERY_MS, |_| false);
        Ok(())
    }
}
