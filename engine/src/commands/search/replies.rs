//! Writes search results in RESP2 and RESP3.

use search::{Correction, Form, Page, Plan, Record, Value, Verb};
use shards::stores::write_value;
use wire::{Proto, Reply};

/// What each record of a reply has, besides a score.
#[derive(Clone, Copy)]
struct Shape {
    has_key: bool,
    has_fields: bool,
}

/// How long a query took.
#[derive(Default)]
pub(super) struct Timing {
    /// The sum over the cores, or the time until all groups had answered.
    pub(super) total_ns: u64,
    /// For each core, its time and its matches. Empty for a query of several groups.
    pub(super) cores: Vec<(u64, u64)>,
}

fn milliseconds(ns: u64) -> f64 {
    ns as f64 / 1e6
}

pub(super) fn write_page(plan: &Plan, page: &Page, timing: &Timing, reply: &mut Reply<'_>) {
    if plan.form == Form::Tags {
        let tags = || {
            page.records
                .iter()
                .flat_map(|record| &record.fields)
                .map(|(_, tag)| tag)
                .filter(|tag| **tag != Value::Null)
        };
        reply.set(tags().count());
        tags().for_each(|tag| write_value(tag, reply));
    } else if plan.form == Form::Hybrid {
        reply.map(4);
        reply.status("total_results");
        reply.integer(page.total as i64);
        reply.status("results");
        reply.array(page.records.len());
        page.records.iter().for_each(|record| {
            write_record(
                Shape {
                    has_key: false,
                    has_fields: true,
                },
                record,
                reply,
                |_, _| {},
            )
        });
        reply.status("warnings");
        reply.array(0);
        reply.status("execution_time");
        reply.double(milliseconds(timing.total_ns));
    } else {
        write(
            Shape {
                has_key: plan.verb == Verb::Search,
                has_fields: !plan.omits_content,
            },
            page,
            reply,
        );
    }
}

/// `tree` is the parsed query.
pub(super) fn write_profile(
    plan: &Plan,
    page: &Page,
    timing: &Timing,
    tree: &str,
    reply: &mut Reply<'_>,
) {
    let is_map = reply.proto() == Proto::Resp3;
    let label = |reply: &mut Reply<'_>, name| {
        if is_map {
            reply.status(name)
        }
    };
    if is_map {
        reply.map(2)
    } else {
        reply.array(2)
    }
    label(reply, "Results");
    write_page(plan, page, timing, reply);
    label(reply, "Profile");
    reply.map(2);
    reply.status("Shards");
    // To clients, a shard is a server.
    reply.array(1);
    reply.map(1);
    reply.status("Cores");
    reply.array(timing.cores.len());
    for &(busy_ns, matches) in &timing.cores {
        reply.map(2);
        reply.status("Total profile time");
        reply.double(milliseconds(busy_ns));
        reply.status("Matches");
        reply.integer(matches as i64);
    }
    reply.status("Coordinator");
    reply.map(2);
    reply.status("Total profile time");
    reply.double(milliseconds(timing.total_ns));
    reply.status("Query");
    reply.bulk(tree.as_bytes());
}

pub(super) fn write_corrections(corrections: &[Correction], reply: &mut Reply<'_>) {
    let is_map = reply.proto() == Proto::Resp3;
    if is_map {
        reply.map(1);
        reply.status("results");
        reply.map(corrections.len());
    } else {
        reply.array(corrections.len());
    }
    for Correction { word, suggestions } in corrections {
        if !is_map {
            reply.array(3);
            reply.bulk(b"TERM");
        }
        reply.bulk(word);
        reply.array(suggestions.len());
        for (suggestion, score) in suggestions {
            reply.map(1);
            if is_map {
                reply.bulk(suggestion);
                reply.double(*score);
            } else {
                reply.double(*score);
                reply.bulk(suggestion);
            }
        }
    }
}

/// `FT.CONFIG GET`
pub(super) fn write_settings(name: &[u8], reply: &mut Reply<'_>) {
    let settings = Vec::from_iter(
        search::settings()
            .into_iter()
            .filter(|(known, _)| name == b"*" || known.as_bytes().eq_ignore_ascii_case(name)),
    );
    let is_map = reply.proto() == Proto::Resp3;
    if is_map {
        reply.map(settings.len())
    } else {
        reply.array(settings.len())
    }
    for (name, value) in settings {
        if !is_map {
            reply.array(2);
        }
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

/// `next` is the cursor's ID, or zero after its last page.
pub(super) fn write_cursor_page(page: &Page, next: u64, reply: &mut Reply<'_>) {
    reply.array(2);
    write(
        Shape {
            has_key: false,
            has_fields: true,
        },
        page,
        reply,
    );
    reply.integer(next as i64);
}

fn write(shape: Shape, page: &Page, reply: &mut Reply<'_>) {
    let parts = |record: &Record| {
        usize::from(shape.has_key)
            + usize::from(record.score.is_some())
            + record.extras.len()
            + usize::from(shape.has_fields)
    };
    if reply.proto() == Proto::Resp2 {
        reply.array(1 + page.records.iter().map(parts).sum::<usize>());
        reply.integer(page.total as i64);
        return page
            .records
            .iter()
            .for_each(|record| write_record(shape, record, reply, |_, _| {}));
    }
    reply.map(5);
    reply.status("attributes");
    reply.array(0);
    reply.status("format");
    reply.status("STRING");
    reply.status("results");
    reply.array(page.records.len());
    for record in &page.records {
        reply.map(1 + parts(record));
        write_record(shape, record, reply, |reply, label| reply.status(label));
        reply.status("values");
        reply.array(0);
    }
    reply.status("total_results");
    reply.integer(page.total as i64);
    reply.status("warning");
    reply.array(0);
}

fn write_record(
    shape: Shape,
    record: &Record,
    reply: &mut Reply<'_>,
    label: impl Fn(&mut Reply<'_>, &str),
) {
    if shape.has_key {
        label(reply, "id");
        reply.bulk(&record.key);
    }
    if let Some(score) = record.score {
        label(reply, "score");
        reply.double(score);
    }
    for (name, value) in &record.extras {
        label(reply, name);
        write_value(value, reply);
    }
    if shape.has_fields {
        label(reply, "extra_attributes");
        reply.map(record.fields.len());
        for (name, value) in &record.fields {
            reply.bulk(name);
            write_value(value, reply);
        }
    }
}
