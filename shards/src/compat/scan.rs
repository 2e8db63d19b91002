//! The released form of a scan's options, whose [`KindFilter`] cannot name an extension type.

use crate::command::Call;
use crate::command::scan::{ScanOptions, Scanned, TypeFilter};
use crate::shard::Kind;

/// The options of a scan.
#[derive(Clone, Copy, Debug)]
pub struct Filter<'a> {
    /// `MATCH`; `None` for every key.
    pub pattern: Option<&'a [u8]>,
    /// `TYPE`.
    pub kind: KindFilter,
    /// `COUNT`: the number of keys that one call visits, whether or not they match.
    pub count: usize,
    /// Whether hash fields are returned with their values. Cleared by `NOVALUES`.
    pub with_values: bool,
}

/// The `TYPE` filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KindFilter {
    /// All types.
    Any,
    /// One type.
    Only(Kind),
    /// An unknown type name, which matches nothing.
    Unknown,
}

impl<'a> Filter<'a> {
    /// The default options of `SCAN`.
    pub const ALL: Filter<'static> = Filter {
        pattern: ScanOptions::DEFAULT.pattern,
        kind: KindFilter::Any,
        count: ScanOptions::DEFAULT.count,
        with_values: ScanOptions::DEFAULT.with_values,
    };

    /// Parses the options of `SCAN`, starting at argument `index`. Replies with an error and
    /// returns `None` if one is invalid.
    pub fn parse(call: &mut Call<'a, '_>, index: usize) -> Option<Filter<'a>> {
        let options = ScanOptions::parse(call, index, Scanned::Keys)?;
        let kind = match options.types {
            TypeFilter::Any => KindFilter::Any,
            TypeFilter::Only(value_type) => value_type
                .kind()
                .map_or(KindFilter::Unknown, KindFilter::Only),
            TypeFilter::Unknown => KindFilter::Unknown,
        };
        Some(Filter {
            pattern: options.pattern,
            kind,
            count: options.count,
            with_values: options.with_values,
        })
    }
}
