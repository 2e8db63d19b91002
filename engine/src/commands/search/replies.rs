//! Writes search results in RESP2 and RESP3.

use search::{Page, Plan, Record, Value, Verb};
use shards::stores::write_value;
use shards::wire::{Proto, Reply};

/// What each record of a reply has, besides a score.
#[derive(Clone, Copy)]
struct Shape {
    has_key: bool,
    has_fields: bool,
}

pub(super) fn write_page(plan: &Plan, page: &Page, reply: &mut Reply<'_>) {
    if plan.lists_tags {
        let tags = || page.records.iter().flat_map(|record| &record.fields).map(|(_, tag)| tag).filter(|tag| **tag != Value::Null);
        reply.set(tags().count());
        tags().for_each(|tag| write_value(tag, reply));
    } else {
        write(Shape { has_key: plan.verb == Verb::Search, has_fields: !plan.omits_content }, page, reply);
    }
}

/// `next` is the cursor's ID, or zero after its last page.
pub(super) fn write_cursor_page(page: &Page, next: u64, reply: &mut Reply<'_>) {
    reply.array(2);
    write(Shape { has_key: false, has_fields: true }, page, reply);
    reply.integer(next as i64);
}

fn write(shape: Shape, page: &Page, reply: &mut Reply<'_>) {
    let parts = |record: &Record| usize::from(shape.has_key) + usize::from(record.score.is_some()) + usize::from(shape.has_fields);
    if reply.proto() == Proto::Resp2 {
        reply.array(1 + page.records.iter().map(parts).sum::<usize>());
        reply.integer(page.total as i64);
        return page.records.iter().for_each(|record| write_record(shape, record, reply, |_, _| {}));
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

fn write_record(shape: Shape, record: &Record, reply: &mut Reply<'_>, label: impl Fn(&mut Reply<'_>, &str)) {
    if shape.has_key {
        label(reply, "id");
        reply.bulk(&record.key);
    }
    if let Some(score) = record.score {
        label(reply, "score");
        reply.double(score);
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
