// SPDX-License-Identifier: Apache-2.0
//! This node's wills in the tables, and those of dead nodes that it sends.

use std::collections::{BTreeMap, HashMap, VecDeque};

use compact_str::CompactString;
use corqtt_wire::defer_will;
use tokio::task::AbortHandle;

use crate::entry::{Delta, Will, WillId};

/// Who has a will here, and how far the others' are.
#[derive(Debug, Default)]
pub struct OwnWills {
    /// By client, with the ticket that it was pushed under.
    said: BTreeMap<CompactString, (Will, u64)>,
    /// The ticket of the last change of those.
    pushed: u64,
    /// What was pushed up to this ticket is in the tables.
    settled: u64,
    /// Wills that are published and still rows: (ticket that takes the row away, index at which it was matched), both ascending.
    published: VecDeque<(u64, u64)>,
    /// Of clients that this node has sent away, by number: whose, and the ticket of the row.
    deferred: BTreeMap<u64, (CompactString, u64)>,
    /// Of dead nodes, until the tables know that they are sent.
    due: HashMap<WillId, Due, foldhash::fast::RandomState>,
    /// Which will a number stands for.
    numbers: HashMap<u64, WillId, foldhash::fast::RandomState>,
    /// Numbers so far.
    last: u64,
}

#[derive(Debug)]
struct Due {
    client_id: CompactString,
    number: u64,
    stage: Stage,
    /// The tables do not have it any more.
    is_over: bool,
    /// What waits for the end of its delay.
    waiting: Option<AbortHandle>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Its delay is not over.
    Waits,
    /// A shard has it.
    Given,
    /// It is published, and the tables may not know yet.
    Sent,
}

impl Drop for Due {
    fn drop(&mut self) {
        if let Some(waiting) = &self.waiting {
            waiting.abort();
        }
    }
}

impl OwnWills {
    /// None.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// A client has this will from now on, or none: the change of the node's rows goes to `push`, which gives its ticket (see
    /// [`crate::Proposer::push`]).
    pub fn say(
        &mut self,
        client_id: CompactString,
        will: Option<Will>,
        push: impl FnOnce(Delta) -> u64,
    ) {
        let ticket = push(Delta::Will {
            client_id: client_id.clone(),
            will: will.clone(),
        });
        self.pushed = ticket;
        match will {
            Some(will) => self.said.insert(client_id, (will, ticket)),
            None => self.said.remove(&client_id),
        };
    }

    /// What was pushed up to this ticket is in the tables.
    pub fn handle_settled(&mut self, ticket: u64) {
        self.settled = ticket;
        while self
            .published
            .pop_front_if(|(of, _)| *of <= ticket)
            .is_some()
        {}
    }

    /// What was said last takes away the row of a will that was matched at that index.
    pub fn handle_kept(&mut self, index: u64) {
        if self.pushed > self.settled {
            while self.published.pop_back_if(|(_, of)| *of >= index).is_some() {}
            self.published.push_back((self.pushed, index));
        }
    }

    /// The lowest index at which a will was matched that others would send again if this node died now.
    pub(crate) fn floor(&self) -> Option<u64> {
        self.published.front().map(|(_, index)| *index)
    }

    /// A client is sent away, and has so long to come back; `push` as for [`Self::say`]. Its will, and what stands for that
    /// until [`Self::is_sent`]; `None`: it has none.
    pub fn defer(
        &mut self,
        client_id: &str,
        delay_secs: u32,
        push: impl FnOnce(Delta) -> u64,
    ) -> Option<(Will, u64)> {
        let (mut will, _) = self.said.remove(client_id)?;
        will.delay_secs = delay_secs;
        defer_will(&mut will.message);
        self.say(client_id.into(), Some(will.clone()), push);
        self.last += 1;
        self.deferred
            .insert(self.last, (client_id.into(), self.pushed));
        Some((will, self.last))
    }

    /// Whether a will that was deferred here is still this node's row for its client.
    #[must_use]
    pub fn is_still_deferred(&self, number: u64) -> bool {
        self.deferred
            .get(&number)
            .is_some_and(|(client_id, ticket)| {
                self.said
                    .get(client_id)
                    .is_some_and(|(_, last)| last == ticket)
            })
    }

    /// All of the node's rows.
    pub fn rows(&self) -> impl Iterator<Item = Delta> {
        self.said.iter().map(|(client_id, (will, _))| Delta::Will {
            client_id: client_id.clone(),
            will: Some(will.clone()),
        })
    }

    /// The start that they were said in is over: others send those that are in the tables. Whose these are; the rest stays
    /// this node's alone.
    pub fn end(&mut self) -> Vec<CompactString> {
        let mut others = Vec::new();
        let settled = self.settled;
        self.said.retain(|client_id, (_, ticket)| {
            let is_own = *ticket > settled;
            if !is_own {
                others.push(client_id.clone());
            }
            is_own
        });
        others
    }

    /// A dead node's will is this node's to send after its delay; also with another delay than before. What stands for it
    /// until then; `None`: it is under way already.
    pub fn is_due(&mut self, id: WillId, client_id: CompactString) -> Option<u64> {
        if let Some(due) = self.due.get(&id)
            && due.stage != Stage::Waits
        {
            return None;
        }
        self.forget(id);
        self.last += 1;
        let due = Due {
            client_id,
            number: self.last,
            stage: Stage::Waits,
            is_over: false,
            waiting: None,
        };
        self.due.insert(id, due);
        self.numbers.insert(self.last, id);
        Some(self.last)
    }

    /// That task waits for the end of its delay; it ends when nobody needs it any more.
    pub fn waits(&mut self, id: WillId, number: u64, task: AbortHandle) {
        match self.due.get_mut(&id) {
            Some(due) if due.number == number => due.waiting = Some(task),
            _ => task.abort(),
        }
    }

    fn forget(&mut self, id: WillId) {
        if let Some(due) = self.due.remove(&id) {
            self.numbers.remove(&due.number);
        }
    }

    /// The tables do not have it any more, or not for this node: it is not to be sent, unless it is under way.
    pub fn is_void(&mut self, id: WillId) {
        match self.due.get_mut(&id) {
            Some(due) if due.stage == Stage::Given => due.is_over = true,
            _ => self.forget(id),
        }
    }

    /// Its delay is over: whether it is to be sent now.
    pub fn give(&mut self, id: WillId, number: u64) -> bool {
        let due = self.due.get_mut(&id);
        let due = due.filter(|due| due.number == number && due.stage == Stage::Waits);
        match due {
            Some(due) => {
                due.stage = Stage::Given;
                true
            }
            None => false,
        }
    }

    /// It is published, or will never be: what the tables are to know.
    pub fn is_sent(&mut self, number: u64) -> Option<Delta> {
        let is_own_row = self.is_still_deferred(number);
        if let Some((client_id, _)) = self.deferred.remove(&number)
            && is_own_row
        {
            self.said.remove(&client_id);
            return Some(Delta::Will {
                client_id,
                will: None,
            });
        }
        let id = *self.numbers.get(&number)?;
        let due = self.due.get_mut(&id)?;
        due.stage = Stage::Sent;
        let (client_id, is_over) = (due.client_id.clone(), due.is_over);
        if is_over {
            self.forget(id);
        }
        Some(Delta::WillSent { id, client_id })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::{Boot, NodeId};

    fn id(index: u64) -> WillId {
        WillId {
            node: NodeId::new(2).expect("it is not 0"),
            boot: Boot(1),
            index,
            delta: 0,
        }
    }

    fn will(delay_secs: u32) -> Will {
        Will {
            delay_secs,
            message: b"gone".to_vec(),
        }
    }

    #[test]
    fn the_rows_are_what_was_said_last() {
        let (mut wills, mut said) = (OwnWills::new(), Vec::new());
        let mut say = |client_id: &str, will| {
            wills.say(client_id.into(), will, |delta| {
                said.push(delta);
                said.len() as u64
            });
        };
        say("a", Some(will(0)));
        say("b", Some(will(1)));
        say("b", Some(will(2)));
        say("c", Some(will(3)));
        say("c", None);
        let last = [said[0].clone(), said[2].clone()];
        assert_eq!(wills.rows().collect::<Vec<_>>(), last);
    }

    #[test]
    fn others_send_what_the_tables_have_when_a_start_is_over() {
        let mut wills = OwnWills::new();
        let said = [("a", 1), ("b", 2), ("c", 3), ("a", 4)];
        for (client_id, ticket) in said {
            wills.say(client_id.into(), Some(will(0)), |_| ticket);
        }
        wills.handle_settled(2);
        // the tables have a former one of a's
        assert_eq!(wills.end(), ["b"]);
        assert_eq!(wills.rows().count(), 2);
    }

    #[test]
    fn a_will_is_given_once_after_its_last_delay() {
        let mut wills = OwnWills::new();
        let first = wills.is_due(id(1), "a".into()).expect("it waits");
        let second = wills.is_due(id(1), "a".into()).expect("it waits anew");
        assert!(!wills.give(id(1), first));
        assert!(wills.give(id(1), second));
        assert!(!wills.give(id(1), second));
        // said again by another start, or void too late
        assert_eq!(wills.is_due(id(1), "a".into()), None);
        let sent = Delta::WillSent {
            id: id(1),
            client_id: "a".into(),
        };
        assert_eq!(wills.is_sent(second), Some(sent));
        assert_eq!(wills.is_due(id(1), "a".into()), None);
        // the tables know
        wills.is_void(id(1));
        assert!(wills.due.is_empty() && wills.numbers.is_empty());
    }

    #[test]
    fn a_will_that_is_void_too_late_is_forgotten_when_it_is_sent() {
        let mut wills = OwnWills::new();
        let number = wills.is_due(id(1), "a".into()).expect("it waits");
        assert!(wills.give(id(1), number));
        wills.is_void(id(1));
        assert_eq!(wills.is_due(id(1), "a".into()), None);
        assert!(wills.is_sent(number).is_some());
        assert!(wills.due.is_empty() && wills.numbers.is_empty());
    }

    #[test]
    fn a_published_will_holds_the_floor_until_its_row_is_gone() {
        let mut wills = OwnWills::new();
        for (ticket, index) in [(1, 20), (2, 10), (3, 30)] {
            wills.say("a".into(), None, |_| ticket);
            wills.handle_kept(index);
        }
        let floors = [1, 2, 3].map(|ticket| {
            wills.handle_settled(ticket);
            wills.floor()
        });
        assert_eq!(floors, [Some(10), Some(30), None]);
    }

    #[test]
    fn the_end_of_a_deferred_will_leaves_the_next_one_of_its_client() {
        let mut wills = OwnWills::new();
        wills.say("a".into(), Some(will(0)), |_| 1);
        let (_, number) = wills.defer("a", 30, |_| 2).expect("it has one");
        assert!(wills.is_still_deferred(number));
        wills.say("a".into(), Some(will(0)), |_| 3);
        assert_eq!(wills.is_sent(number), None);
        assert_eq!((wills.rows().count(), wills.deferred.len()), (1, 0));
    }

    #[test]
    fn a_void_will_is_not_given() {
        let mut wills = OwnWills::new();
        let number = wills.is_due(id(1), "a".into()).expect("it waits");
        wills.is_void(id(1));
        assert!(!wills.give(id(1), number));
    }
}
