//! The `BF.*` commands. Their replies and errors are those of Redis, where some lack a code.

use super::properties::ByteRanges;
use super::{Call, errors};
use crate::collection::WrongKind;
use crate::number;
use crate::shard::Shard;
use crate::value::Type;
use crate::value::bloom::{Filter, ItemHash, Layer, Options};
use std::ops::{Range, RangeInclusive};
use wire::{Args, Reply};

const NOT_FOUND: &str = "ERR not found";
const TOO_LARGE: &str = "ERR could not create filter: a Bloom filter is limited to 500 MiB";
const CANNOT_GROW: &str = "ERR problem inserting into filter: it has reached its largest size";
const BAD_DATA: &str = "ERR received bad data";

const CAPACITIES: RangeInclusive<i64> = 1..=1 << 30;
const EXPANSIONS: RangeInclusive<i64> = 0..=32_768;
/// A higher error rate is lowered to this.
const ERROR_RATE_MAX: f64 = 0.25;
/// The largest chunk of `BF.SCANDUMP`.
const CHUNK_BYTES_MAX: usize = 16 << 20;

/// The parameters of a new filter.
#[derive(Clone, Copy)]
struct Parameters {
    error: f64,
    capacity: i64,
    expansion: i64,
    is_nonscaling: bool,
}

impl Parameters {
    const DEFAULT: Parameters = Parameters {
        error: 0.01,
        capacity: 100,
        expansion: 2,
        is_nonscaling: false,
    };

    /// Creates the filter at the call's key. Otherwise replies with an error and returns `false`.
    fn create(self, shard: &mut Shard, call: &mut Call<'_, '_>) -> bool {
        let is_fixed = self.is_nonscaling || self.expansion == 0;
        let options = Options::new(self.expansion as u64, is_fixed);
        let error = self.error.min(ERROR_RATE_MAX);
        match options.first_layer(self.capacity as u64, error) {
            Some(layer) => create(shard, call, options, &[layer]),
            None => {
                call.reply.error(TOO_LARGE);
                false
            }
        }
    }
}

fn create(shard: &mut Shard, call: &mut Call<'_, '_>, options: Options, layers: &[Layer]) -> bool {
    let key = call.key;
    let bytes = layers.iter().map(Layer::packed_bytes).sum();
    let fits = call.may_store(shard, call.db, &key, bytes);
    if fits {
        shard.create_filter(call.db, &key, (options, layers), call.now);
    }
    fits
}

fn is_error_rate(rate: &f64) -> bool {
    *rate > 0.0 && *rate < 1.0
}

fn reply_wrong_arity(call: &mut Call<'_, '_>) {
    let name = call.args.get(0).to_ascii_lowercase();
    let parts = [
        b"ERR wrong number of arguments for '",
        &name[..],
        b"' command",
    ];
    call.reply.error_bytes(&parts.concat());
}

/// `BF.RESERVE key error-rate capacity [EXPANSION expansion] [NONSCALING]`
pub(super) fn reserve(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if call.args.len() > 7 {
        return reply_wrong_arity(call);
    }
    let parameters = match reserve_parameters(call) {
        Ok(parameters) => parameters,
        Err(error) => return call.reply.error(error),
    };
    match shard.peek_filter(call.db, &call.key, call.now) {
        Err(WrongKind) => call.reply.error(errors::WRONG_TYPE),
        Ok(Some(_)) => call.reply.error("ERR item exists"),
        Ok(None) => {
            if parameters.create(shard, call) {
                call.reply.ok();
            }
        }
    }
}

/// As in Redis, unknown options are ignored.
fn reserve_parameters(call: &Call<'_, '_>) -> Result<Parameters, &'static str> {
    let args = call.args;
    let position_of = |option| (4..args.len()).find(|index| call.arg_is(*index, option));
    let mut parameters = Parameters::DEFAULT;
    parameters.error = number::parse_f64(args.get(2)).ok_or("ERR bad error rate")?;
    if !is_error_rate(&parameters.error) {
        return Err("ERR error rate must be in the range (0.000000, 1.000000)");
    }
    parameters.capacity = number::parse_i64(args.get(3)).ok_or("ERR bad capacity")?;
    if !CAPACITIES.contains(&parameters.capacity) {
        return Err("ERR capacity must be in the range [1, 1073741824]");
    }
    parameters.is_nonscaling = position_of("NONSCALING").is_some();
    if let Some(index) = position_of("EXPANSION") {
        let text = args.iter_from(index + 1).next().ok_or("ERR no expansion")?;
        parameters.expansion = number::parse_i64(text).ok_or("ERR bad expansion")?;
        if parameters.is_nonscaling && parameters.expansion != 0 {
            return Err("Nonscaling filters cannot expand");
        }
        if !EXPANSIONS.contains(&parameters.expansion) {
            return Err("ERR expansion must be in the range [0, 32768]");
        }
    }
    Ok(parameters)
}

/// `BF.ADD key item`
pub(super) fn add(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if open(shard, call, Some(Parameters::DEFAULT)) {
        add_item(shard, call, 2);
    }
}

/// `BF.MADD key item...`
pub(super) fn madd(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if open(shard, call, Some(Parameters::DEFAULT)) {
        add_items(shard, call, 2);
    }
}

/// `BF.INSERT key [CAPACITY capacity] [ERROR rate] [EXPANSION expansion] [NOCREATE] [NONSCALING]
/// ITEMS item...`
pub(super) fn insert(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let args = call.args;
    let mut parameters = Parameters::DEFAULT;
    let mut may_create = true;
    let mut index = 2;
    // Every option is followed by at least one item.
    while index + 1 < args.len() {
        let is = |keyword| call.arg_is(index, keyword);
        let integer = || number::parse_i64(args.get(index + 1));
        if is("ITEMS") {
            if open(shard, call, may_create.then_some(parameters)) {
                add_items(shard, call, index + 1);
            }
            return;
        } else if is("NOCREATE") {
            may_create = false;
        } else if is("NONSCALING") {
            parameters.is_nonscaling = true;
        } else if is("ERROR") {
            let Some(rate) = number::parse_f64(args.get(index + 1)).filter(is_error_rate) else {
                return call.reply.error("Bad error rate");
            };
            parameters.error = rate;
            index += 1;
        } else if is("CAPACITY") {
            let Some(capacity) = integer().filter(|number| CAPACITIES.contains(number)) else {
                return call.reply.error("Bad capacity");
            };
            parameters.capacity = capacity;
            index += 1;
        } else if is("EXPANSION") {
            let Some(expansion) = integer().filter(|number| EXPANSIONS.contains(number)) else {
                return call.reply.error("Bad expansion");
            };
            parameters.expansion = expansion;
            index += 1;
        } else {
            return call.reply.error("Unknown argument received");
        }
        index += 1;
    }
    reply_wrong_arity(call);
}

/// Makes sure that the call's key holds a filter. Otherwise replies with an error and returns
/// `false`.
fn open(shard: &mut Shard, call: &mut Call<'_, '_>, parameters: Option<Parameters>) -> bool {
    match (shard.peek_filter(call.db, &call.key, call.now), parameters) {
        (Ok(Some(_)), _) => return true,
        (Ok(None), Some(parameters)) => return parameters.create(shard, call),
        (Ok(None), None) => call.reply.error(NOT_FOUND),
        (Err(WrongKind), _) => call.reply.error(errors::WRONG_TYPE),
    }
    false
}

/// Adds the items from argument `first` on. The reply ends at the first one that fails.
fn add_items(shard: &mut Shard, call: &mut Call<'_, '_>, first: usize) {
    let Call {
        args, key, db, now, ..
    } = *call;
    let mut failed = None;
    call.reply.counted(Reply::array, |reply| {
        let mut call = Call {
            args,
            key,
            db,
            now,
            reply: reply.reborrow(),
        };
        failed = (first..args.len()).find(|index| !add_item(shard, &mut call, *index));
        failed.map_or(args.len(), |index| index + 1) - first
    });
    // Memory may be what was lacking, so a replay must not go on to the other items.
    if let Some(index) = failed.filter(|index| *index > first) {
        shard.propagate_as(&[&args.iter_from(0).take(index).collect::<Vec<_>>()]);
    }
}

/// Adds the item at argument `index`, and writes its reply. Returns `false` if that is an error.
fn add_item(shard: &mut Shard, call: &mut Call<'_, '_>, index: usize) -> bool {
    let Call { key, db, now, .. } = *call;
    let item = ItemHash::of(call.args.get(index));
    let filter = opened(shard, call);
    if filter.contains(item) {
        call.reply.boolean(false);
        return true;
    }
    let mut last = filter.last_layer();
    if last.layer.len >= last.layer.capacity {
        if filter.options().is_fixed() {
            call.reply.error("ERR non scaling filter is full");
            return false;
        }
        let Some(layer) = filter.next_layer() else {
            call.reply.error(CANNOT_GROW);
            return false;
        };
        let bytes = filter.packed().len() + layer.packed_bytes();
        if !call.may_store(shard, db, &key, bytes) {
            return false;
        }
        shard.add_filter_layer(db, &key, &layer, now);
        last = opened(shard, call).last_layer();
    }
    last.insert(shard.edit_filter(db, &key, now), item);
    call.reply.boolean(true);
    true
}

fn opened<'s>(shard: &'s Shard, call: &Call<'_, '_>) -> Filter<'s> {
    let found = shard.peek_filter(call.db, &call.key, call.now);
    found.ok().flatten().expect("the key holds a filter")
}

/// The bytes of a filter's record that adding items may change, besides appending layers. Any
/// argument is taken for an item.
pub(super) fn overwritten_by_items(args: Args<'_>, value: &[u8]) -> ByteRanges {
    let (prefix, packed) = Type::Bloom.split(value);
    let last = Filter::trusted(packed).last_layer();
    let bits = args
        .iter_from(2)
        .flat_map(|item| last.positions(ItemHash::of(item)))
        .map(|(offset, _)| offset..offset + 1);
    bits.chain([last.head()])
        .map(|range| prefix.len() + range.start..prefix.len() + range.end)
        .collect()
}

/// `BF.EXISTS key item`
pub(super) fn exists(shard: &mut Shard, call: &mut Call<'_, '_>) {
    // As in Redis, a key of another type contains nothing.
    let filter = shard
        .read_filter(call.db, &call.key, call.now)
        .ok()
        .flatten();
    for item in call.args.iter_from(2) {
        let is_found = filter.is_some_and(|filter| filter.contains(ItemHash::of(item)));
        call.reply.boolean(is_found);
    }
}

/// `BF.MEXISTS key item...`
pub(super) fn mexists(shard: &mut Shard, call: &mut Call<'_, '_>) {
    call.reply.array(call.args.len() - 2);
    exists(shard, call);
}

/// `BF.CARD key`
pub(super) fn card(shard: &mut Shard, call: &mut Call<'_, '_>) {
    match shard.read_filter(call.db, &call.key, call.now) {
        Ok(filter) => call.reply.integer(filter.map_or(0, Filter::len) as i64),
        Err(WrongKind) => call.reply.error(errors::WRONG_TYPE),
    }
}

/// The filter at the call's key. Replies with an error and returns `None` if there is none.
fn read<'s>(shard: &'s mut Shard, call: &mut Call<'_, '_>) -> Option<Filter<'s>> {
    match shard.read_filter(call.db, &call.key, call.now) {
        Ok(Some(filter)) => return Some(filter),
        Ok(None) => call.reply.error(NOT_FOUND),
        Err(WrongKind) => call.reply.error(errors::WRONG_TYPE),
    }
    None
}

/// `BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]`
pub(super) fn info(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if call.args.len() > 3 {
        return reply_wrong_arity(call);
    }
    let Some(filter) = read(shard, call) else {
        return;
    };
    let options = filter.options();
    let capacity = filter.layers().map(|placed| placed.layer.capacity).sum();
    let expansion = (!options.is_fixed()).then_some(options.expansion);
    let mut fields = vec![
        ("CAPACITY", "Capacity", Some(capacity)),
        ("SIZE", "Size", Some(filter.packed().len() as u64)),
        (
            "FILTERS",
            "Number of filters",
            Some(filter.layers().count() as u64),
        ),
        ("ITEMS", "Number of items inserted", Some(filter.len())),
        ("EXPANSION", "Expansion rate", expansion),
    ];
    let is_single = call.args.len() == 3;
    fields.retain(|(option, ..)| !is_single || call.arg_is(2, option));
    if fields.is_empty() {
        return call.reply.error("Invalid information value");
    }
    let has_labels = !is_single || call.reply.proto() == wire::Proto::Resp3;
    if has_labels {
        call.reply.map(fields.len());
    } else {
        call.reply.array(1);
    }
    for (_, label, value) in fields {
        if has_labels {
            call.reply.status(label);
        }
        match value {
            Some(number) => call.reply.integer(number as i64),
            None => call.reply.null(),
        }
    }
}

/// `BF.DEBUG key`
pub(super) fn debug(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(filter) = read(shard, call) else {
        return;
    };
    call.reply.array(1 + filter.layers().count());
    call.reply.bulk(format!("size:{}", filter.len()).as_bytes());
    for placed in filter.layers() {
        let Layer {
            len,
            capacity,
            error,
            hashes,
            bytes,
            ..
        } = placed.layer;
        let bits = bytes * 8;
        let line = format!(
            "bytes:{bytes} bits:{bits} hashes:{hashes} hashwidth:64 capacity:{capacity} \
             size:{len} ratio:{error}"
        );
        call.reply.bulk(line.as_bytes());
    }
}

/// The rest of the layer that has byte `offset` of all of a filter's bits, as a range of the packed
/// form.
fn bits_from(filter: Filter<'_>, mut offset: usize) -> Option<Range<usize>> {
    for bits in filter.layers().map(|placed| placed.bits()) {
        if offset < bits.len() {
            return Some(bits.start + offset..bits.end);
        }
        offset -= bits.len();
    }
    None
}

/// `BF.SCANDUMP key cursor`. Cursor 0 gives the header, and any other is an offset in the bits plus
/// one.
pub(super) fn scandump(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(filter) = read(shard, call) else {
        return;
    };
    let Some(cursor) = call.integer_at_or(2, "Second argument must be numeric") else {
        return;
    };
    call.reply.array(2);
    if cursor == 0 {
        call.reply.integer(1);
        return call.reply.bulk(&filter.scandump_header());
    }
    let position = usize::try_from(cursor).ok();
    let rest = position.and_then(|position| bits_from(filter, position - 1));
    let rest = &filter.packed()[rest.unwrap_or_default()];
    let chunk = &rest[..rest.len().min(CHUNK_BYTES_MAX)];
    if chunk.is_empty() {
        call.reply.integer(0);
    } else {
        call.reply.integer(cursor + chunk.len() as i64);
    }
    call.reply.bulk(chunk);
}

/// `BF.LOADCHUNK key cursor data`, with a reply of `BF.SCANDUMP`.
pub(super) fn loadchunk(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(cursor) = call.integer_at_or(2, "ERR Second argument must be numeric") else {
        return;
    };
    let data = call.args.get(3);
    let filter = match shard.peek_filter(call.db, &call.key, call.now) {
        Ok(Some(filter)) => filter,
        Ok(None) if cursor == 1 => return load_header(shard, call, data),
        Ok(None) => return call.reply.error(NOT_FOUND),
        Err(WrongKind) => return call.reply.error(errors::WRONG_TYPE),
    };
    // The cursor is that of the next chunk.
    let end = usize::try_from(cursor).ok();
    let Some(offset) = end.and_then(|end| end.checked_sub(data.len() + 1)) else {
        return call.reply.error(BAD_DATA);
    };
    let Some(rest) = bits_from(filter, offset) else {
        return call.reply.error("ERR invalid offset - no link found");
    };
    if data.len() > rest.len() {
        return call
            .reply
            .error("ERR invalid chunk - Too big for current filter");
    }
    shard.edit_filter(call.db, &call.key, call.now)[rest][..data.len()].copy_from_slice(data);
    call.reply.ok();
}

fn load_header(shard: &mut Shard, call: &mut Call<'_, '_>, header: &[u8]) {
    let Some((options, layers)) = Filter::parse_scandump_header(header) else {
        return call.reply.error(BAD_DATA);
    };
    if create(shard, call, options, &layers) {
        call.reply.ok();
    }
}
