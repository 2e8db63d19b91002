//! `corewheel connect mirror`: takes the lock, then resumes from the stored position or makes a new
//! copy.
//!
//! All state is in the two servers, so recovery from any error is the same as a start.

mod catalog;
mod copy;
pub(crate) mod key;
mod options;
mod replay;
mod row;
mod source;
mod sweep;
mod target;
mod upgrade;
mod watchdog;

pub(crate) use options::Options;

use crate::corewheel::cluster::Cluster;
use crate::corewheel::lock::{self, Lock};
use crate::error::{Backoff, Error, Result};
use crate::postgres::config::Config;
use source::Source;
use std::convert::Infallible;
use std::time::{Duration, Instant};
use target::Target;
use watchdog::Watchdog;

/// A session that lasted this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(10);

pub(crate) fn run(options: &Options) -> Result<Infallible> {
    let (postgres, cluster) = options.resolve()?;
    let prefix = options.state_prefix();
    lock::release_on_signal(cluster.clone())?;
    let mut backoff = Backoff::default();
    loop {
        let started = Instant::now();
        let Err(error) = session(options, &postgres, &cluster, &format!("{prefix}lock"));
        if !matches!(error, Error::Transient(_) | Error::Fenced(_)) {
            return Err(error);
        }
        if started.elapsed() > STABLE_AFTER {
            backoff = Backoff::default();
        }
        backoff.wait(&error);
    }
}

fn session(
    options: &Options,
    postgres: &Config,
    cluster: &Cluster,
    lock_name: &str,
) -> Result<Infallible> {
    // A connector that cannot use PostgreSQL must not take the lock from one that can.
    Source::open(options, postgres)?.schema()?;
    let _watchdog = Watchdog::start(postgres.clone(), options.postgres_name());
    let lock = Lock::acquire(
        cluster.clone(),
        lock_name,
        Duration::from_secs(options.lock_ttl),
    )?;
    loop {
        let mut target = Target::claim(cluster.clone(), &lock, options)?;
        if target.needs_upgrade() {
            let schema = Source::open(options, postgres)?.schema()?;
            upgrade::run(&schema.tables, &mut target)?;
        }
        let Err(error) = replay::run(&mut Source::open(options, postgres)?, &mut target);
        let Error::Stale(reason) = error else {
            return Err(error);
        };
        log!("copying: {reason}");
        // The failed batch may have been applied in some groups, so read the state again.
        let mut target = Target::claim(cluster.clone(), &lock, options)?;
        copy::run(&mut Source::open(options, postgres)?, &mut target)?;
    }
}
