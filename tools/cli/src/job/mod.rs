//! `corewheel job`: adds, inspects and runs jobs.

mod options;
mod payload;
mod worker;

use crate::coordination::failover::FailoverLink;
use crate::coordination::{BLOCK_MAX, unexpected_reply};
use crate::link::WaitPolicy;
use crate::machine::Remote;
use crate::request::Request;
use crate::{EXIT_FAILED, ToolError, ended, reply};
use clap::{Args, Subcommand};
use options::{Add, Get, InState, JobId, Queue, Queues, Schedule, ScheduleName};
use payload::{print, read_payload};
use std::process::ExitCode;

const EXAMPLES: &str = "Examples:
  corewheel job add mail 'hello' --delay 5m
  corewheel job schedule reports daily '0 6 * * *' 'sales' --tz Europe/Berlin
  corewheel job work mail -- ./send.sh
  corewheel job get mail 1 --wait
  corewheel job list mail dead

Results are printed as one JSON value per line. Durations have a unit: 500ms, 30s, 2h, 7d.
Exit status: 0 success, 1 refused or the awaited job did not complete, 2 usage error, 6 connection \
    failed.";

/// Add, schedule, inspect and run jobs.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct JobOptions {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Add a job and print its ID
    Add(Remote<Add>),
    /// Run a program for each job of a queue
    #[command(after_help = worker::HELP)]
    Work(Remote<worker::Work>),
    /// Print a job with its result or error
    Get(Remote<Get>),
    /// List the jobs in a state
    List(Remote<InState>),
    /// Count the jobs of every queue, or of one
    Queues(Remote<Queues>),
    /// Cancel an unfinished job
    Cancel(Remote<JobId>),
    /// Make a dead, cancelled or delayed job ready
    Retry(Remote<JobId>),
    /// Delete a job
    Delete(Remote<JobId>),
    /// Delete all jobs in a state
    Purge(Remote<InState>),
    /// Delete a queue with its jobs and schedules
    Drop(Remote<Queue>),
    /// Create or replace a cron schedule, and print its next run in Unix milliseconds
    Schedule(Remote<Schedule>),
    /// List a queue's cron schedules
    Schedules(Remote<Queue>),
    /// Delete a cron schedule
    Unschedule(Remote<ScheduleName>),
}

/// Runs a subcommand.
pub fn run(options: JobOptions) -> ExitCode {
    ended(match options.action {
        Action::Add(remote) => connect(remote, add),
        Action::Work(remote) => connect(remote, worker::run),
        Action::Get(remote) => connect(remote, get),
        Action::List(remote) => connect(remote, |args, link| {
            print_pages(&args.request("JOB.LIST"), "jobs", link)
        }),
        Action::Queues(remote) => connect(remote, queues),
        Action::Cancel(remote) => write(remote, |args| args.request("JOB.CANCEL")),
        Action::Retry(remote) => write(remote, |args| args.request("JOB.RETRY")),
        Action::Delete(remote) => write(remote, |args| args.request("JOB.DEL")),
        Action::Purge(remote) => connect(remote, purge),
        Action::Drop(remote) => write(remote, |args| args.request("JOB.DROP")),
        Action::Schedule(remote) => connect(remote, schedule),
        Action::Schedules(remote) => connect(remote, |args, link| {
            print_pages(&args.request("JOB.SCHEDULES"), "schedules", link)
        }),
        Action::Unschedule(remote) => write(remote, |args| args.request("JOB.UNSCHEDULE")),
    })
}

/// An exit status.
type Outcome = Result<u8, ToolError>;

fn connect<T: Args>(
    remote: Remote<T>,
    action: impl FnOnce(&T, &mut FailoverLink) -> Outcome,
) -> Outcome {
    let (endpoint, login) = remote.target.resolve()?;
    action(
        &remote.args,
        &mut FailoverLink::open(endpoint, login, WaitPolicy::short())?,
    )
}

fn write<T: Args>(remote: Remote<T>, request: impl FnOnce(&T) -> Request) -> Outcome {
    connect(remote, |args, link| {
        print(&request(args).call_once(link)?).map(|()| 0)
    })
}

fn add(args: &Add, link: &mut FailoverLink) -> Outcome {
    let request = args.policy.append(
        args.queue
            .request("JOB.ADD")
            .arg(read_payload(&args.payload)?),
    );
    let request = request
        .option("DELAY", args.delay)
        .option("AT", args.at)
        .option("KEY", args.dedup_key.as_ref());
    print(&if args.dedup_key.is_some() {
        request.call(link)?
    } else {
        request.call_once(link)?
    })
    .map(|()| 0)
}

fn schedule(args: &Schedule, link: &mut FailoverLink) -> Outcome {
    let request = args
        .name
        .request("JOB.SCHEDULE")
        .arg(&args.cron)
        .arg(read_payload(&args.payload)?);
    print(
        &args
            .policy
            .append(request)
            .option("TZ", args.tz.as_ref())
            .option("MISSED", args.missed.as_ref())
            .call(link)?,
    )
    .map(|()| 0)
}

fn get(args: &Get, link: &mut FailoverLink) -> Outcome {
    let request = args
        .job
        .request("JOB.GET")
        .option("BLOCK", args.wait.then_some(BLOCK_MAX.as_millis()));
    loop {
        let job = request.call(link)?;
        let state = reply::field(&job, "state")
            .and_then(reply::text)
            .ok_or_else(|| ToolError::Refused("no such job".to_owned()))?;
        match state.as_str() {
            "delayed" | "ready" | "active" if args.wait => {}
            "dead" | "cancelled" if args.wait => return print(&job).map(|()| EXIT_FAILED),
            _ => return print(&job).map(|()| 0),
        }
    }
}

fn queues(args: &Queues, link: &mut FailoverLink) -> Outcome {
    let mut queues = match &args.queue {
        Some(queue) => vec![Request::new(&["JOB.STATS", queue]).call(link)?],
        None => reply::parts(&Request::new(&["JOB.QUEUES"]).call(link)?).to_vec(),
    };
    queues.sort_by_cached_key(|stats| reply::field(stats, "queue").and_then(reply::text));
    queues.iter().try_for_each(print).map(|()| 0)
}

fn purge(args: &InState, link: &mut FailoverLink) -> Outcome {
    let mut total = 0;
    while let deleted @ 1.. =
        reply::number(&args.request("JOB.PURGE").call(link)?).ok_or_else(unexpected_reply)?
    {
        total += deleted;
    }
    print(&wire::Value::Integer(total)).map(|()| 0)
}

fn print_pages(request: &Request, items: &str, link: &mut FailoverLink) -> Outcome {
    let mut cursor = Some(String::new());
    while cursor.is_some() {
        let page = request.clone().option("CURSOR", cursor).call(link)?;
        reply::parts(reply::field(&page, items).ok_or_else(unexpected_reply)?)
            .iter()
            .try_for_each(print)?;
        cursor = reply::field(&page, "cursor").and_then(reply::text);
    }
    Ok(0)
}
