//! The scenarios, each with its cluster.

mod create;
mod datacenters;
mod failures;
mod flaps;
mod grow;
mod leaders;

use crate::cluster::Cluster;
use crate::run::{Outcome, Run};

const BALANCE: &str = "[balance]\ncheck_disk = false\ninterval = '2s'\nleader_delay = '1s'";

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub enum Scenario {
    Create,
    Leaders,
    Flaps,
    Grow,
    Failures,
    Datacenters,
}

impl Scenario {
    pub fn run(self, run: &Run) -> Outcome {
        match self {
            Self::Create => Cluster::with(run, 3, "", create::run),
            Self::Leaders => {
                let tables = "[balance]\nleader_delay = '10m'\n[in_sync]\nlag_time_max = '1s'";
                Cluster::with(run, 3, tables, leaders::run)
            }
            Self::Flaps => Cluster::with(run, 3, BALANCE, flaps::run),
            Self::Grow => Cluster::with(run, 3, BALANCE, grow::run),
            Self::Failures => {
                let tables = format!("{BALANCE}\nreplace_after = '3s'\n[labels]\nzone = 'SITE'");
                Cluster::with(run, 6, &tables, failures::run)
            }
            Self::Datacenters => {
                let tables = format!("{BALANCE}\n[labels]\ndatacenter = 'SITE'");
                Cluster::with(run, 6, &tables, datacenters::run)
            }
        }
    }
}
