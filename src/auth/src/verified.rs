// SPDX-License-Identifier: Apache-2.0
//! Spares a right password its slow hash: remembers those that were verified, and checks identical logins once.
//!
//! A password is known only by a keyed digest of it and its stored hash, so a changed hash makes it unknown again.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use lru::LruCache;
use tokio::sync::OnceCell;

use super::fingerprint::Fingerprint;
use super::refusal::Refusal;

type Flight = Rc<OnceCell<Result<bool, Refusal>>>;

/// The result of [`Verified::check`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Checked {
    Right,
    /// This login has paid for a hash.
    Wrong,
    /// An identical login has paid for the hash.
    WrongLikeAnother,
}

/// Owned by the auth thread; it outlasts a reload.
pub(super) struct Verified {
    right: RefCell<LruCache<Fingerprint, ()>>,
    flights: RefCell<HashMap<Fingerprint, Flight>>,
}

impl Default for Verified {
    fn default() -> Self {
        Self {
            right: RefCell::new(LruCache::unbounded()),
            flights: RefCell::default(),
        }
    }
}

impl Verified {
    /// Whether `password` matches `stored`; `hash` finds that out if need be. `size` is `cache.size`.
    pub(super) async fn check(
        &self,
        stored: &str,
        password: &[u8],
        size: usize,
        hash: impl AsyncFnOnce() -> Result<bool, Refusal>,
    ) -> Result<Checked, Refusal> {
        let login = Fingerprint::of(&[stored.as_bytes(), password]);
        if self.right.borrow_mut().get(&login).is_some() {
            return Ok(Checked::Right);
        }
        let flight = self.flight(login, size);
        let mut wrong = Checked::WrongLikeAnother;
        let fly = || async {
            wrong = Checked::Wrong;
            let is_right = hash().await;
            self.flights.borrow_mut().remove(&login);
            if is_right == Ok(true) {
                self.right.borrow_mut().put(login, ());
                self.shrink_to(size);
            }
            is_right
        };
        let is_right = flight.get_or_init(fly).await.clone()?;
        Ok(if is_right { Checked::Right } else { wrong })
    }

    /// Whether `password` is remembered to match `stored`.
    pub(super) fn knows(&self, stored: &str, password: &[u8]) -> bool {
        let login = Fingerprint::of(&[stored.as_bytes(), password]);
        self.right.borrow().contains(&login)
    }

    /// Forgets the passwords that were used least recently.
    pub(super) fn shrink_to(&self, size: usize) {
        let mut right = self.right.borrow_mut();
        while right.len() > size {
            right.pop_lru();
        }
    }

    /// The check of this login that is under way, or a new one, which others can join if there is room.
    fn flight(&self, login: Fingerprint, size: usize) -> Flight {
        let mut flights = self.flights.borrow_mut();
        if flights.len() < size {
            flights.entry(login).or_default().clone()
        } else {
            flights.get(&login).cloned().unwrap_or_default()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    struct Counting {
        verified: Verified,
        size: usize,
        hashes: Cell<u32>,
    }

    impl Counting {
        fn new(size: usize) -> Self {
            Self {
                verified: Verified::default(),
                size,
                hashes: Cell::new(0),
            }
        }

        /// The stored hash of a password is the password.
        async fn check(&self, stored: &str, password: &str) -> Checked {
            let hash = async || {
                self.hashes.set(self.hashes.get() + 1);
                tokio::task::yield_now().await;
                Ok(stored == password)
            };
            let checking = self
                .verified
                .check(stored, password.as_bytes(), self.size, hash);
            checking.await.expect("the hash is never busy")
        }
    }

    #[tokio::test]
    async fn a_right_password_is_hashed_once_and_a_wrong_one_each_time() {
        let site = Counting::new(10);
        let together = tokio::join!(biased; site.check("a", "a"), site.check("a", "a"), site.check("a", "x"), site.check("a", "x"));
        let expected = (
            Checked::Right,
            Checked::Right,
            Checked::Wrong,
            Checked::WrongLikeAnother,
        );
        assert_eq!((together, site.hashes.get()), (expected, 2));
        assert_eq!(
            (site.check("a", "a").await, site.hashes.get()),
            (Checked::Right, 2)
        );
        assert_eq!(
            (site.check("a", "x").await, site.hashes.get()),
            (Checked::Wrong, 3)
        );
        assert_eq!(site.check("changed", "a").await, Checked::Wrong);
    }

    #[tokio::test]
    async fn the_size_bounds_what_is_remembered_and_shared() {
        let one = Counting::new(1);
        for password in ["a", "b", "b", "a"] {
            one.check(password, password).await;
        }
        assert_eq!(one.hashes.get(), 3);
        let none = Counting::new(0);
        tokio::join!(none.check("a", "a"), none.check("a", "a"));
        none.check("a", "a").await;
        assert_eq!(none.hashes.get(), 3);
    }
}
