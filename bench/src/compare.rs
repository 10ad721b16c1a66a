// SPDX-License-Identifier: Apache-2.0

//! Runs scenarios against targets in interleaved rounds, so that a slow minute of the machine affects all targets alike.

use anyhow::{Context, Result, bail};

use crate::args::Args;
use crate::report::Progress;
use crate::scenario::{Figures, Scenario};
use crate::stats;
use crate::target::{Running, Target, pin};

/// One scenario to run against the targets.
pub(crate) struct Plan {
    pub(crate) name: String,
    /// The command that runs the scenario alone.
    pub(crate) command: String,
    pub(crate) rounds: u32,
    /// One per target; `None` for a target that cannot run the scenario.
    pub(crate) scenarios: Vec<Option<Scenario>>,
}

/// The runs of one scenario, a cell per target.
pub(crate) struct ScenarioRuns {
    pub(crate) name: String,
    pub(crate) command: String,
    pub(crate) cells: Vec<Cell>,
}

#[derive(Default)]
pub(crate) struct Cell {
    pub(crate) runs: Vec<Figures>,
    pub(crate) failures: Vec<String>,
}

impl Cell {
    pub(crate) fn median(&self, figure: &str) -> Option<f64> {
        let values: Vec<f64> = self
            .runs
            .iter()
            .filter_map(|run| run.value(figure))
            .collect();
        stats::median(&values)
    }
}

/// The targets that the flags name, and the CPUs for the brokers that are started here.
pub(crate) struct Testbed {
    pub(crate) targets: Vec<Target>,
    broker_cpus: Vec<usize>,
}

impl Testbed {
    /// Also pins the calling thread, the generator.
    pub(crate) fn parse(args: &Args) -> Result<Self> {
        let mut targets = Vec::new();
        for text in args.all("target") {
            targets.push(Target::parse_running(text)?);
        }
        for text in args.all("spawn") {
            targets.push(Target::parse_spawned(text)?);
        }
        if let Some(url) = args.text("broker") {
            targets.push(Target::parse_running(&crate::scenario::parse_url(url)?)?);
        }
        if targets.is_empty() {
            bail!("name a broker with --target=name=host:port[,pid=PID] or --spawn=name=COMMAND");
        }
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        // the defaults need two CPUs; with one, nothing is pinned
        let wanted = |name| {
            if cpus < 2 && !args.is_given(name) {
                Ok(Vec::new())
            } else {
                args.cpus(name)
            }
        };
        let broker_cpus = wanted("broker-cpu")?;
        // --broker is mqtt-stresser's flag, and that tool uses all CPUs
        if args.is_given("cpu") || !args.is_given("broker") {
            pin(&wanted("cpu")?)?;
        }
        Ok(Self {
            targets,
            broker_cpus,
        })
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.targets
            .iter()
            .map(|target| target.name.clone())
            .collect()
    }

    /// A line per target, with its name and its address or command.
    pub(crate) fn describe(&self) -> Vec<String> {
        self.targets
            .iter()
            .map(|target| format!("{}: {}", target.name, target.describe()))
            .collect()
    }

    pub(crate) fn position(&self, name: &str) -> Result<usize> {
        let found = self.targets.iter().position(|target| target.name == name);
        found.with_context(|| format!("no target is named {name}"))
    }

    /// Starts the only target if it is a `--spawn`; an error if there are several targets.
    pub(crate) fn start_one(&self) -> Result<Running> {
        let [target] = self.targets.as_slice() else {
            bail!("name one broker, not {}", self.targets.len());
        };
        target.start(&self.broker_cpus)
    }

    /// Runs all plans, a round over all targets at a time. A failed run is noted and the next one begins.
    pub(crate) fn run(&self, plans: Vec<Plan>) -> Vec<ScenarioRuns> {
        let runs = |plan: &Plan| plan.rounds as usize * plan.scenarios.iter().flatten().count();
        let mut progress = Progress::new(plans.iter().map(runs).sum());
        let mut groups = Vec::new();
        for plan in plans {
            let mut cells: Vec<Cell> = self.targets.iter().map(|_| Cell::default()).collect();
            for round in 1..=plan.rounds {
                for ((target, scenario), cell) in
                    self.targets.iter().zip(&plan.scenarios).zip(&mut cells)
                {
                    let Some(scenario) = scenario else { continue };
                    progress.begin(&format!(
                        "{} {} round {round} of {}",
                        plan.name, target.name, plan.rounds
                    ));
                    match target
                        .start(&self.broker_cpus)
                        .and_then(|running| scenario.run(&running.endpoint))
                    {
                        Ok(mut figures) => {
                            cell.failures.append(&mut figures.failures);
                            cell.runs.push(figures);
                        }
                        Err(error) => cell.failures.push(format!("{error:#}")),
                    }
                    progress.end();
                }
            }
            groups.push(ScenarioRuns {
                name: plan.name,
                command: plan.command,
                cells,
            });
        }
        groups
    }
}
