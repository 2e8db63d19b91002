//! Bitmap commands. Bit 0 is the most significant bit of the first byte.
//!
//! Long strings are processed in machine words or wider, never bit by bit.

mod kernels;
#[cfg(test)]
mod tests;

use super::strings::{clamped_range, string_len};
use super::{Call, STRING_BYTES_MAX, errors};
use crate::number;
use crate::shard::{Expiry, Kind, Shard};
use kernels::{add_common, combine, first_other_byte, popcount};
use wire::Reply;

/// `SETBIT key offset value`
pub fn setbit(shard: &mut Shard, call: &mut Call<'_, '_>) {
    const NOT_BIT: &str = "ERR bit is not an integer or out of range";
    let Some(offset) = bit_offset(call.args.get(2)) else {
        return call.reply.error(errors::BIT_OFFSET);
    };
    let on = match call.integer_at_or(3, NOT_BIT) {
        Some(0) => false,
        Some(1) => true,
        Some(_) => return call.reply.error(NOT_BIT),
        None => return,
    };
    let Some(len) = string_len(shard, call) else {
        return;
    };
    let byte_index = offset / 8;
    let mask = 0x80 >> (offset % 8);
    let is_on = |shard: &Shard| {
        shard
            .peek_key(call.db, &call.key, call.now)
            .is_some_and(|found| found.value[byte_index] & mask != 0)
    };
    if byte_index < len && is_on(shard) == on {
        // A no-op write must not signal a key change.
        return call.reply.integer(i64::from(on));
    }
    let byte = &mut shard.resize(call.db, &call.key, len.max(byte_index + 1), call.now)[byte_index];
    let was_on = *byte & mask != 0;
    *byte = if on { *byte | mask } else { *byte & !mask };
    call.reply.integer(i64::from(was_on));
}

/// `GETBIT key offset`
pub fn getbit(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(offset) = bit_offset(call.args.get(2)) else {
        return call.reply.error(errors::BIT_OFFSET);
    };
    let Some(found) = shard.read_key(call.db, &call.key, call.now) else {
        return call.reply.integer(0);
    };
    let Some(value) = call.string_of(&found) else {
        return;
    };
    let byte = value.get(offset / 8).copied().unwrap_or(0);
    call.reply.integer(i64::from(byte >> (7 - offset % 8) & 1));
}

/// Parses a bit offset, which must lie within the maximum string length.
fn bit_offset(text: &[u8]) -> Option<usize> {
    let offset = usize::try_from(number::parse_i64(text)?).ok()?;
    (offset / 8 < STRING_BYTES_MAX).then_some(offset)
}

/// Whether a range counts bytes or bits.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Byte,
    Bit,
}

/// Parses the unit at `index`, which defaults to bytes. Replies with an error and returns `None` if
/// it is invalid.
fn unit_at(call: &mut Call<'_, '_>, index: usize) -> Option<Unit> {
    if index >= call.args.len() || call.arg_is(index, "BYTE") {
        return Some(Unit::Byte);
    }
    if call.arg_is(index, "BIT") {
        return Some(Unit::Bit);
    }
    call.reply.error(errors::SYNTAX);
    None
}

/// `BITCOUNT key [start end [BYTE | BIT]]`
pub fn bitcount(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let (start, end, unit) = match call.args.len() {
        2 => (0, -1, Unit::Byte),
        4 | 5 => {
            let Some(start) = call.integer_at(2) else {
                return;
            };
            let Some(end) = call.integer_at(3) else {
                return;
            };
            let Some(unit) = unit_at(call, 4) else { return };
            (start, end, unit)
        }
        _ => return call.reply.error(errors::SYNTAX),
    };
    let Some(found) = shard.read_key(call.db, &call.key, call.now) else {
        return call.reply.integer(0);
    };
    let Some(value) = call.string_of(&found) else {
        return;
    };
    if start < 0 && end < 0 && start > end {
        return call.reply.integer(0);
    }
    let count = match unit {
        Unit::Byte => {
            clamped_range(start, end, value.len()).map_or(0, |bytes| popcount(&value[bytes]))
        }
        Unit::Bit => clamped_range(start, end, value.len() * 8).map_or(0, |bits| {
            let bytes = &value[bits.start / 8..bits.end.div_ceil(8)];
            let before = bytes[0] & !(0xFF >> (bits.start % 8));
            let after = bytes[bytes.len() - 1] & (0xFF >> ((bits.end - 1) % 8)) >> 1;
            popcount(bytes) - u64::from(before.count_ones() + after.count_ones())
        }),
    };
    call.reply.integer(count as i64);
}

/// `BITPOS key bit [start [end [BYTE | BIT]]]`
pub fn bitpos(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let wanted = match call.integer_at(2) {
        Some(0) => false,
        Some(1) => true,
        Some(_) => return call.reply.error("ERR The bit argument must be 1 or 0."),
        None => return,
    };
    if call.args.len() > 6 {
        return call.reply.error(errors::SYNTAX);
    }
    let start = if call.args.len() > 3 {
        call.integer_at(3)
    } else {
        Some(0)
    };
    let Some(start) = start else { return };
    let Some(unit) = unit_at(call, 5) else { return };
    let end_given = call.args.len() > 4;
    let end = if end_given {
        call.integer_at(4)
    } else {
        Some(-1)
    };
    let Some(end) = end else { return };
    // A missing key reads as an infinite string of zeros.
    let Some(found) = shard.read_key(call.db, &call.key, call.now) else {
        return call.reply.integer(if wanted { -1 } else { 0 });
    };
    let Some(value) = call.string_of(&found) else {
        return;
    };
    let bits = match unit {
        Unit::Byte => {
            clamped_range(start, end, value.len()).map(|bytes| bytes.start * 8..bytes.end * 8)
        }
        Unit::Bit => clamped_range(start, end, value.len() * 8),
    };
    let position = bits.and_then(|bits| match first_bit(value, wanted, bits) {
        // Without an explicit end, the string is treated as padded with zeros.
        None if !wanted && !end_given => Some(value.len() * 8),
        position => position,
    });
    call.reply
        .integer(position.map_or(-1, |position| position as i64));
}

/// The position of the first bit equal to `wanted`. `bits` must be non-empty and in bounds.
fn first_bit(value: &[u8], wanted: bool, bits: std::ops::Range<usize>) -> Option<usize> {
    let unwanted_byte = if wanted { 0x00 } else { 0xFF };
    let first = bits.start / 8;
    let in_first = (value[first] ^ unwanted_byte) & (0xFF >> (bits.start % 8));
    let (index, hits) = if in_first != 0 {
        (first, in_first)
    } else {
        let rest = &value[first + 1..bits.end.div_ceil(8)];
        let index = first + 1 + first_other_byte(rest, unwanted_byte)?;
        (index, value[index] ^ unwanted_byte)
    };
    let position = index * 8 + hits.leading_zeros() as usize;
    (position < bits.end).then_some(position)
}

/// `BITOP AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE destination key [key ...]`
pub fn bitop(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let operation = match call.args.get(1).to_ascii_lowercase().as_slice() {
        b"and" => BitOp::And,
        b"or" => BitOp::Or,
        b"xor" => BitOp::Xor,
        b"one" => BitOp::One,
        name @ (b"diff" | b"diff1" | b"andor") if call.args.len() == 4 => {
            let name = String::from_utf8_lossy(name).to_uppercase();
            return call.reply.error(&format!(
                "ERR BITOP {name} must be called with at least two source keys."
            ));
        }
        b"diff" => BitOp::Diff,
        b"diff1" => BitOp::Diff1,
        b"andor" => BitOp::AndOr,
        b"not" if call.args.len() == 4 => BitOp::Not,
        b"not" => {
            return call
                .reply
                .error("ERR BITOP NOT must be called with a single source key.");
        }
        _ => return call.reply.error(errors::SYNTAX),
    };
    let mut result: Option<Vec<u8>> = None;
    let mut mask = Vec::new();
    for index in 3..call.args.len() {
        let key = call.key_at(shard, index);
        let source = match shard.read_key(call.db, &key, call.now) {
            None => b"",
            Some(found) => match call.string_of(&found) {
                Some(value) => value,
                None => return,
            },
        };
        match &mut result {
            None => result = Some(source.to_vec()),
            Some(result) => operation.fold(result, &mut mask, source),
        }
    }
    let mut result = result.unwrap_or_default();
    operation.finish(&mut result, &mask);
    let destination = call.key_at(shard, 2);
    if !call.may_store(shard, call.db, &destination, result.len()) {
        return;
    }
    if result.is_empty() {
        shard.delete(call.db, &destination, call.now);
    } else {
        shard.put(
            call.db,
            &destination,
            Kind::String,
            &result,
            Expiry::Never,
            call.now,
        );
    }
    call.reply.integer(result.len() as i64);
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BitOp {
    And,
    Or,
    Xor,
    Not,
    /// Bits set in the first source and in no other.
    Diff,
    /// Bits set in another source but not in the first.
    Diff1,
    /// Bits set in the first source and in at least one other.
    AndOr,
    /// Bits set in exactly one source.
    One,
}

impl BitOp {
    /// Adds a source after the first. `mask` collects the union of those sources, or for `ONE` the
    /// bits seen more than once.
    fn fold(self, result: &mut Vec<u8>, mask: &mut Vec<u8>, source: &[u8]) {
        match self {
            BitOp::And => combine(result, source, |a, b| a & b),
            BitOp::Or => combine(result, source, |a, b| a | b),
            BitOp::Xor => combine(result, source, |a, b| a ^ b),
            BitOp::Diff | BitOp::Diff1 | BitOp::AndOr => combine(mask, source, |a, b| a | b),
            BitOp::One => {
                mask.resize(result.len(), 0);
                add_common(mask, result, source);
                combine(result, source, |a, b| a | b);
            }
            BitOp::Not => unreachable!("NOT has one source"),
        }
    }

    fn finish(self, result: &mut Vec<u8>, mask: &[u8]) {
        match self {
            BitOp::And | BitOp::Or | BitOp::Xor => {}
            BitOp::Not => combine(result, &[], |a, _| !a),
            BitOp::Diff | BitOp::One => combine(result, mask, |a, b| a & !b),
            BitOp::Diff1 => combine(result, mask, |a, b| !a & b),
            BitOp::AndOr => combine(result, mask, |a, b| a & b),
        }
    }
}

/// `BITFIELD key [GET type offset | [OVERFLOW WRAP | SAT | FAIL] SET type offset value | INCRBY
/// type offset increment ...]`
pub fn bitfield(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(steps) = parse_steps(call) else {
        return;
    };
    let Some(len) = string_len(shard, call) else {
        return;
    };
    // As in Redis, the string first grows to cover every write, even one that then fails with an
    // overflow.
    let Some(end) = steps
        .iter()
        .filter(|step| !matches!(step.opcode, Opcode::Get))
        .map(|step| step.field.byte_end())
        .max()
    else {
        return read_fields(shard, call, &steps);
    };
    call.reply.array(steps.len());
    if end <= len
        && let Some(found) = shard.peek_key(call.db, &call.key, call.now)
        && !steps.iter().any(|step| step.changes(found.value))
    {
        // A no-op write must not signal a key change.
        return steps
            .iter()
            .for_each(|step| step.write_reply(step.field.read(found.value), &mut call.reply));
    }
    let value = shard.resize(call.db, &call.key, len.max(end), call.now);
    for step in &steps {
        let old = step.field.read(value);
        // A field that is only read may lie past the end of the string.
        if let Some(new) = step.new_value(old).filter(|new| *new != old) {
            step.field.write(value, new);
        }
        step.write_reply(old, &mut call.reply);
    }
}

/// `BITFIELD_RO key [GET type offset ...]`
pub fn bitfield_ro(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(steps) = parse_steps(call) else {
        return;
    };
    if steps.iter().any(|step| !matches!(step.opcode, Opcode::Get)) {
        return call
            .reply
            .error("ERR BITFIELD_RO only supports the GET subcommand");
    }
    read_fields(shard, call, &steps);
}

fn read_fields(shard: &mut Shard, call: &mut Call<'_, '_>, steps: &[Step]) {
    let value = match shard.read_key(call.db, &call.key, call.now) {
        None => b"",
        Some(found) => match call.string_of(&found) {
            Some(value) => value,
            None => return,
        },
    };
    call.reply.array(steps.len());
    steps
        .iter()
        .for_each(|step| call.reply.integer(step.field.read(value)));
}

/// One `BITFIELD` operation.
struct Step {
    opcode: Opcode,
    field: Field,
    overflow: Overflow,
}

impl Step {
    /// The field's new value, or `None` if it overflows under `OVERFLOW FAIL`.
    fn new_value(&self, old: i64) -> Option<i64> {
        let wanted = match self.opcode {
            Opcode::Get => return Some(old),
            Opcode::Set(number) => self.field.kind.widen(number),
            Opcode::IncrBy(increment) => i128::from(old) + i128::from(increment),
        };
        self.field.kind.fit(wanted, self.overflow)
    }

    /// Whether the operation would modify `value`.
    fn changes(&self, value: &[u8]) -> bool {
        let old = self.field.read(value);
        self.new_value(old).is_some_and(|new| new != old)
    }

    /// Replies with the new value for `INCRBY`, otherwise with the old value.
    fn write_reply(&self, old: i64, reply: &mut Reply<'_>) {
        match self.new_value(old) {
            Some(new) => reply.integer(if matches!(self.opcode, Opcode::IncrBy(_)) {
                new
            } else {
                old
            }),
            None => reply.null(),
        }
    }
}

#[derive(Clone, Copy)]
enum Opcode {
    Get,
    Set(i64),
    IncrBy(i64),
}

/// How to handle a value that does not fit its field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

/// Parses all operations before any runs. Replies with an error and returns `None` if one is
/// invalid.
fn parse_steps(call: &mut Call<'_, '_>) -> Option<Vec<Step>> {
    let mut steps = Vec::new();
    let mut overflow = Overflow::Wrap;
    let mut index = 2;
    while index < call.args.len() {
        let following = call.args.len() - index - 1;
        let arg = call.args.get(index).to_ascii_lowercase();
        match (arg.as_slice(), following) {
            (b"overflow", 1..) => {
                overflow = match call.args.get(index + 1).to_ascii_lowercase().as_slice() {
                    b"wrap" => Overflow::Wrap,
                    b"sat" => Overflow::Saturate,
                    b"fail" => Overflow::Fail,
                    _ => {
                        call.reply.error("ERR Invalid OVERFLOW type specified");
                        return None;
                    }
                };
                index += 2;
            }
            (b"get", 2..) => {
                let field = Field::parse(call, index + 1)?;
                steps.push(Step {
                    opcode: Opcode::Get,
                    field,
                    overflow,
                });
                index += 3;
            }
            (b"set" | b"incrby", 3..) => {
                let field = Field::parse(call, index + 1)?;
                let number = call.integer_at(index + 3)?;
                let opcode = if arg == b"set" {
                    Opcode::Set(number)
                } else {
                    Opcode::IncrBy(number)
                };
                steps.push(Step {
                    opcode,
                    field,
                    overflow,
                });
                index += 4;
            }
            _ => {
                call.reply.error(errors::SYNTAX);
                return None;
            }
        }
    }
    Some(steps)
}

/// A range of bits in a string, interpreted as an integer.
#[derive(Clone, Copy)]
struct Field {
    kind: FieldKind,
    /// The offset of the first bit.
    offset: usize,
}

#[derive(Clone, Copy)]
struct FieldKind {
    signed: bool,
    bits: u32,
}

impl Field {
    /// Parses the type at `index` and the offset after it; `#n` means `n` times the field width.
    /// Replies with an error and returns `None` if either is invalid.
    fn parse(call: &mut Call<'_, '_>, index: usize) -> Option<Field> {
        let Some(kind) = FieldKind::parse(call.args.get(index)) else {
            call.reply.error(
                "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not \
                 supported but i64 is.",
            );
            return None;
        };
        let offset = match call.args.get(index + 1) {
            [b'#', position @ ..] => number::parse_i64(position)
                .and_then(|position| {
                    usize::try_from(position)
                        .ok()?
                        .checked_mul(kind.bits as usize)
                })
                .filter(|offset| offset / 8 < STRING_BYTES_MAX),
            position => bit_offset(position),
        };
        if offset.is_none() {
            call.reply.error(errors::BIT_OFFSET);
        }
        offset.map(|offset| Field { kind, offset })
    }

    fn byte_end(self) -> usize {
        (self.offset + self.kind.bits as usize).div_ceil(8)
    }

    /// Bits past the end of the string read as zero.
    fn read(self, value: &[u8]) -> i64 {
        let wide = self.window(value) << (self.offset % 8);
        let unused = u128::BITS - self.kind.bits;
        if self.kind.signed {
            (wide as i128 >> unused) as i64
        } else {
            (wide >> unused) as i64
        }
    }

    /// `number` must fit the field, and `value` must be long enough.
    fn write(self, value: &mut [u8], number: i64) {
        let shift = u128::BITS - self.kind.bits - (self.offset % 8) as u32;
        let mask = ((1u128 << self.kind.bits) - 1) << shift;
        let wide = self.window(value) & !mask | (number as u128) << shift & mask;
        let bytes = &mut value[self.offset / 8..self.byte_end()];
        bytes.copy_from_slice(&wide.to_be_bytes()[..bytes.len()]);
    }

    /// The bytes that contain the field, left-aligned. A 64-bit field spans at most nine bytes.
    fn window(self, value: &[u8]) -> u128 {
        let bytes = value
            .get(self.offset / 8..self.byte_end().min(value.len()))
            .unwrap_or_default();
        let mut window = [0; 16];
        window[..bytes.len()].copy_from_slice(bytes);
        u128::from_be_bytes(window)
    }
}

impl FieldKind {
    /// Parses `i1` to `i64` or `u1` to `u63`. An integer reply cannot represent every `u64`.
    fn parse(text: &[u8]) -> Option<FieldKind> {
        let (signed, width, bits_max) = match text {
            [b'i', width @ ..] => (true, width, 64),
            [b'u', width @ ..] => (false, width, 63),
            _ => return None,
        };
        let bits = number::parse_i64(width).filter(|bits| (1..=bits_max).contains(bits))?;
        Some(FieldKind {
            signed,
            bits: bits as u32,
        })
    }

    /// Widens a `SET` operand before overflow handling. As in Redis, a negative operand for an
    /// unsigned field is reinterpreted as `u64`.
    fn widen(self, number: i64) -> i128 {
        if self.signed {
            i128::from(number)
        } else {
            i128::from(number as u64)
        }
    }

    fn fit(self, wanted: i128, overflow: Overflow) -> Option<i64> {
        let (min, max) = match self.signed {
            true => (-(1i128 << (self.bits - 1)), (1i128 << (self.bits - 1)) - 1),
            false => (0, (1i128 << self.bits) - 1),
        };
        if (min..=max).contains(&wanted) {
            return Some(wanted as i64);
        }
        match overflow {
            Overflow::Fail => None,
            Overflow::Saturate => Some(wanted.clamp(min, max) as i64),
            Overflow::Wrap => {
                let unused = i128::BITS - self.bits;
                let top = wanted << unused;
                Some(if self.signed {
                    top >> unused
                } else {
                    (top as u128 >> unused) as i128
                } as i64)
            }
        }
    }
}
