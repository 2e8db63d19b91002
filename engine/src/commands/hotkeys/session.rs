//! `HOTKEYS START`, `STOP`, `GET` and `RESET`: Redis's sessions, which rank keys by CPU time and
//! traffic. During one, every request is timed on its own.

use crate::commands::CommandContext;
use crate::commands::info::process_times;
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use base::request::Request;
use netio::Kernel;
use shards::command::errors;
use shards::number;
use std::cmp::Reverse;
use std::ops::{Range, RangeInclusive};
use telemetry::key_costs::{Control, Cost, Options, Session};
use wire::slot::SLOT_COUNT;
use wire::{Args, Reply};

const COUNT_DEFAULT: usize = 10;
const COUNT_MAX: u64 = 64;
const DURATION_S_MAX: u64 = 1_000_000;

pub(in crate::commands) fn control<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let control = match args.get(1).to_ascii_lowercase().as_slice() {
        b"start" => match parse_start(args) {
            Ok(options) => Control::Start(options),
            Err(why) => return Reply::new(out, request.proto).error(&why),
        },
        b"stop" => Control::Stop,
        b"reset" => Control::Reset,
        _ => Control::Get,
    };
    let slots = match ctx.node() {
        Some(core) => ctx.slot_map().slots_of(core),
        None => 0..SLOT_COUNT,
    };
    ctx.scatter_in_node(
        CoreQuery::KeyCosts(control.clone()),
        Box::new(move |_, responses, reply| {
            let mut sessions = Vec::new();
            for response in responses {
                if let CoreResponse::KeyCosts(Some(session)) = response {
                    sessions.push(*session);
                }
            }
            let was_active = sessions.iter().any(|session| session.is_active);
            match control {
                Control::Start(_) if was_active => {
                    reply.error("ERR hotkey tracking session already in progress")
                }
                Control::Reset if was_active => {
                    reply.error("ERR hotkey tracking session in progress, stop tracking first")
                }
                Control::Stop if !was_active => reply.null(),
                Control::Get => match sessions.into_iter().reduce(merged) {
                    Some(session) => write_report(&session, slots, reply),
                    None => reply.null(),
                },
                _ => reply.ok(),
            }
        }),
    );
}

/// `METRICS count [CPU] [NET] [COUNT k] [DURATION seconds] [SAMPLE ratio] [SLOTS count slot ...]`
fn parse_start(args: Args<'_>) -> Result<Options, String> {
    let mut rest = args.iter_from(2);
    let number = |text: Option<&[u8]>, name: &str, range: RangeInclusive<u64>| {
        let value = text.and_then(number::parse_u64);
        value.filter(|value| range.contains(value)).ok_or_else(|| {
            let (min, max) = range.into_inner();
            format!("ERR {name} must be between {min} and {max}")
        })
    };
    if !rest
        .next()
        .is_some_and(|word| word.eq_ignore_ascii_case(b"metrics"))
    {
        return Err("ERR METRICS parameter is required".to_owned());
    }
    let mut options = Options {
        tracks_cpu: false,
        tracks_net: false,
        count: COUNT_DEFAULT,
        duration_ms: None,
        sample_ratio: 1,
        slots: Vec::new(),
        process_times,
    };
    for _ in 0..number(rest.next(), "METRICS count", 1..=2)? {
        match rest.next().map(<[u8]>::to_ascii_lowercase).as_deref() {
            Some(b"cpu") if !options.tracks_cpu => options.tracks_cpu = true,
            Some(b"net") if !options.tracks_net => options.tracks_net = true,
            _ => return Err("ERR METRICS takes CPU and NET, each at most once".to_owned()),
        }
    }
    let slot_count = u64::from(SLOT_COUNT);
    while let Some(option) = rest.next() {
        match option.to_ascii_lowercase().as_slice() {
            b"count" => options.count = number(rest.next(), "COUNT", 1..=COUNT_MAX)? as usize,
            b"duration" => {
                let seconds = number(rest.next(), "DURATION", 0..=DURATION_S_MAX)?;
                options.duration_ms = (seconds > 0).then_some(seconds * 1000);
            }
            b"sample" => options.sample_ratio = number(rest.next(), "SAMPLE", 1..=u32::MAX.into())?,
            b"slots" => {
                for _ in 0..number(rest.next(), "SLOTS count", 1..=slot_count)? {
                    let slot = number(rest.next(), "a slot", 0..=slot_count - 1)?;
                    options.slots.push(slot as u16);
                }
            }
            _ => return Err(errors::SYNTAX.to_owned()),
        }
    }
    options.slots.sort_unstable();
    options.slots.dedup();
    Ok(options)
}

fn merged(mut session: Session, other: Session) -> Session {
    session.is_active |= other.is_active;
    session.all += other.all;
    session.in_slots += other.in_slots;
    session.sampled += other.sampled;
    for (key, cost) in other.by_key {
        *session.by_key.entry(key).or_default() += cost;
    }
    session
}

fn write_report(session: &Session, served: Range<u16>, reply: &mut Reply<'_>) {
    let options = &session.options;
    let has_slots = !options.slots.is_empty();
    let is_sampled = has_slots && options.sample_ratio > 1;
    let us = |cost: &Cost| cost.ns / 1000;
    let bytes = |cost: &Cost| cost.bytes;
    let [user_ms, system_ms] = session.process_ms;
    #[rustfmt::skip]
    let figures = [
        ("sampled-commands-selected-slots-us", is_sampled, us(&session.sampled)),
        ("all-commands-selected-slots-us", has_slots, us(&session.in_slots)),
        ("all-commands-all-slots-us", true, us(&session.all)),
        ("net-bytes-sampled-commands-selected-slots", is_sampled, session.sampled.bytes),
        ("net-bytes-all-commands-selected-slots", has_slots, session.in_slots.bytes),
        ("net-bytes-all-commands-all-slots", true, session.all.bytes),
        ("collection-start-time-unix-ms", true, session.started_ms),
        ("collection-duration-ms", true, session.duration_ms),
        ("total-cpu-time-user-ms", options.tracks_cpu, user_ms),
        ("total-cpu-time-sys-ms", options.tracks_cpu, system_ms),
        ("total-net-bytes", options.tracks_net, session.all.bytes),
    ];
    let figures = figures.iter().filter(|(_, is_shown, _)| *is_shown);
    let ranking_count = usize::from(options.tracks_cpu) + usize::from(options.tracks_net);
    // A cluster proxy would add the reports of other nodes.
    reply.array(1);
    reply.map(3 + figures.clone().count() + ranking_count);
    reply.bulk(b"tracking-active");
    reply.integer(session.is_active.into());
    reply.bulk(b"sample-ratio");
    reply.integer(options.sample_ratio as i64);
    reply.bulk(b"selected-slots");
    write_slots(&options.slots, served, reply);
    for (name, _, value) in figures {
        reply.bulk(name.as_bytes());
        reply.integer(*value as i64);
    }
    if options.tracks_cpu {
        reply.bulk(b"by-cpu-time-us");
        write_ranking(session, us, reply);
    }
    if options.tracks_net {
        reply.bulk(b"by-net-bytes");
        write_ranking(session, bytes, reply);
    }
}

/// Writes each run of slots as its first and last, or as its only one.
fn write_slots(selected: &[u16], served: Range<u16>, reply: &mut Reply<'_>) {
    let served: Vec<u16> = served.collect();
    let slots = if selected.is_empty() {
        &served
    } else {
        selected
    };
    let runs = slots.chunk_by(|slot, next| slot + 1 == *next);
    reply.array(runs.clone().count());
    for run in runs {
        reply.array(run.len().min(2));
        reply.integer(run[0].into());
        if let [_, .., last] = run {
            reply.integer((*last).into());
        }
    }
}

fn write_ranking(session: &Session, measure: fn(&Cost) -> u64, reply: &mut Reply<'_>) {
    let costs = session.by_key.iter();
    let mut ranking: Vec<_> = costs
        .map(|(key, cost)| (Reverse(measure(cost)), key))
        .collect();
    ranking.sort_unstable();
    ranking.truncate(session.options.count);
    reply.array(2 * ranking.len());
    for (Reverse(value), key) in ranking {
        reply.bulk(key);
        reply.integer(value as i64);
    }
}
