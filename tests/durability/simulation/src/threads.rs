// SPDX-License-Identifier: Apache-2.0
//! The threads of a process that wait for its disk: the store's, the replicas', and those for blocking work.
//!
//! Each thread that blocks is a coroutine, so the shipped code runs unchanged and the seed decides whose turn it is.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ptr::NonNull;
use std::time::Duration;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use corqtt_port::doubles::Dice;
use corqtt_port::files::FileSystem;
use corqtt_port::simulation::Process;
use tokio::runtime::Runtime;
use tokio::time::Instant;

use crate::BoxFuture;
use crate::clock::run_until;
use crate::disk::Disk;
use crate::paths::reach;

const STACK_BYTES: usize = 1 << 20;
/// With smaller pages, a snapshot would take minutes.
const SCALED_BYTES_MIN: u64 = 256;
/// A thread that could go on misses its turn one time in so many.
const LATE_ONE_IN: u64 = 8;

thread_local! {
    /// The stacks of threads that have ended. Mapping a new one costs more than most blocking work does.
    static STACKS: RefCell<Vec<DefaultStack>> = const { RefCell::new(Vec::new()) };
    /// Set while a coroutine runs.
    static YIELDER: Cell<Option<NonNull<Yielder<(), ()>>>> = const { Cell::new(None) };
}

/// The sizes that a seed draws for all its nodes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    /// Segments, checkpoints and the pages of snapshots are halved this often.
    pub(super) halvings: u32,
    pub(super) page_bytes: usize,
}

/// Never freed: like those of a killed process, the threads that are parked at its end run no destructor.
pub(super) struct Threads {
    node: usize,
    pub(super) disk: Disk,
    sizes: Sizes,
    /// The replicas' tasks, and when the process began on that runtime's clock.
    runtime: RefCell<Option<(Runtime, Instant)>>,
    spawner: tokio::runtime::Handle,
    parked: RefCell<VecDeque<Coroutine<(), (), ()>>>,
    restarts: Cell<bool>,
    is_killed: Cell<bool>,
}

impl Threads {
    pub(super) fn new(node: usize, disk: Disk, sizes: Sizes) -> std::io::Result<&'static Self> {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).build()?;
        let began = runtime.block_on(async { Instant::now() });
        Ok(Box::leak(Box::new(Self {
            node,
            disk,
            sizes,
            spawner: runtime.handle().clone(),
            runtime: RefCell::new(Some((runtime, began))),
            parked: RefCell::default(),
            restarts: Cell::new(false),
            is_killed: Cell::new(false),
        })))
    }

    /// Whether the process was killed, has crashed at a write, or has replaced itself. Nothing that it has done since may leave it.
    pub(super) fn has_ended(&self) -> bool {
        self.is_killed.get() || self.restarts.get() || self.disk.has_crashed()
    }

    pub(super) const fn restarts(&self) -> bool {
        self.restarts.get()
    }

    /// Gives each thread a turn, until the process is `age` old.
    pub(super) fn turn(&self, age: Duration, dice: &mut Dice) {
        self.resume_parked(dice);
        if let Some((runtime, began)) = self.runtime.borrow().as_ref().filter(|_| !self.has_ended())
        {
            runtime.block_on(run_until(*began + age));
        }
        self.resume_parked(dice);
    }

    fn resume_parked(&self, dice: &mut Dice) {
        let count = self.parked.borrow().len();
        for _ in (0..count).take_while(|_| !self.has_ended()) {
            let mut thread = self
                .parked
                .borrow_mut()
                .pop_front()
                .expect("it was counted");
            let is_late = dice.roll().is_multiple_of(LATE_ONE_IN);
            if is_late || thread.resume(()) == CoroutineResult::Yield(()) {
                self.parked.borrow_mut().push_back(thread);
            } else {
                STACKS.with_borrow_mut(|stacks| stacks.push(thread.into_stack()));
            }
            YIELDER.set(None);
        }
    }

    pub(super) fn kill(&self) {
        self.is_killed.set(true);
        if let Some((runtime, _)) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Process for Threads {
    fn files(&self) -> &dyn FileSystem {
        &self.disk
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        let stack = STACKS.with_borrow_mut(Vec::pop);
        let stack =
            stack.unwrap_or_else(|| DefaultStack::new(STACK_BYTES).expect("memory for a stack"));
        let thread = Coroutine::with_stack(stack, move |yielder: &Yielder<(), ()>, ()| {
            YIELDER.set(Some(NonNull::from(yielder)));
            work();
        });
        self.parked.borrow_mut().push_back(thread);
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.spawner.spawn(task);
    }

    fn park(&self) {
        let yielder = YIELDER
            .get()
            .expect("only a thread for blocking work may block");
        // SAFETY: the pointer is set only while its coroutine runs, and the yielder lives on that coroutine's stack.
        unsafe { yielder.as_ref() }.suspend(());
        YIELDER.set(Some(yielder));
    }

    fn restart(&self) -> ! {
        self.restarts.set(true);
        loop {
            self.park();
        }
    }

    fn scaled(&self, bytes: u64) -> u64 {
        (bytes >> self.sizes.halvings).max(SCALED_BYTES_MIN)
    }

    fn page_bytes(&self) -> usize {
        self.sizes.page_bytes
    }

    fn reached(&self, path: &'static str) {
        if !self.has_ended() {
            reach(self.node, path);
        }
    }
}
