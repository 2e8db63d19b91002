//! Decides what a cross-shard command needs of each of its keys; see [`Excerpt`].

use super::properties::{Inputs, Properties, Transfer};
use super::{Category, Command, Keys, Spread, keys_of, sort, streams};
use crate::collection::element::Element;
use crate::collection::list::End;
use crate::collection::pack::Packer;
use crate::collection::{Large, View};
use crate::key::{Db, Key};
use crate::shard::excerpt::{Content, Excerpt};
use crate::shard::{Kind, Shard};
use wire::Args;

/// `RENAME` and `COPY` export a longer string only once they are known to succeed.
const EAGER_COPY_BYTES_MAX: usize = 16 * 1024;

impl Shard {
    /// What a multi-key command needs of `key`. `None` if it does not exist or, for `XREADGROUP`,
    /// lacks the consumer group.
    pub fn excerpt(
        &self,
        command: &Command,
        args: Args<'_>,
        db: Db,
        key: &Key<'_>,
        now: u64,
    ) -> Option<Excerpt> {
        let found = self.peek_metadata(db, key, now)?;
        if command.keys == Keys::Streams {
            self.stream(self.find_stream(db, key, now).ok()??)
                .group(streams::group_name(args)?)?;
        }
        let is_on_strings = [Category::String, Category::Bitmap, Category::Hyperloglog]
            .into_iter()
            .any(|of| command.categories_own.has(of));
        let Properties {
            transfer, inputs, ..
        } = command.properties;
        let takes_any_type = matches!(transfer, Transfer::Copy | Transfer::Rename)
            || inputs == Inputs::FirstAndPatterns;
        let content = match (transfer, found.kind()) {
            _ if !reads_value(command, args, key.bytes) => Content::Opaque,
            (Transfer::Copy | Transfer::Rename, _)
                if found.is_large || self.value_bytes(db, key, now) > EAGER_COPY_BYTES_MAX =>
            {
                Content::Deferred
            }
            (Transfer::Member, Kind::Set) => {
                let set = self.peek_set(db, key, now).ok()??;
                let member = args.get(3);
                // One filler stands for all other members, so that the excerpt becomes empty only
                // if the set does.
                let has_member = set.contains(member);
                let filler: &[u8] = if member == b"a" { b"b" } else { b"a" };
                let members = [
                    has_member.then_some(member),
                    (set.len() > usize::from(has_member)).then_some(filler),
                ];
                elements(Kind::Set, members.into_iter().flatten().map(Element::Text))
            }
            (_, Kind::List) if command.spread == Spread::Move => list_ends(self, db, key, now)?,
            _ if transfer == Transfer::Member || command.spread == Spread::Move => Content::Opaque,
            (_, Kind::String) if is_on_strings || takes_any_type => {
                Content::Record(self.export(db, key, now)?)
            }
            _ if is_on_strings => Content::Opaque,
            (_, Kind::String | Kind::Stream) => Content::Opaque,
            // An extension type cannot be read in place.
            (_, kind) if found.is_large && kind.is_core() => Content::InPlace(kind),
            _ => Content::Record(self.export(db, key, now)?),
        };
        Some(Excerpt::new(
            content,
            self.type_name(db, key, now)?,
            found.deadline,
            self.memory_of(db, key, now),
        ))
    }

    /// Call before [`Shard::excerpt`]. Evicts the key if the command needs its value and that is
    /// unreadable. Returns whether it did.
    pub fn evict_unreadable_input(
        &mut self,
        command: &Command,
        args: Args<'_>,
        db: Db,
        key: &[u8],
        now: u64,
    ) -> bool {
        // The first key that exists is read later, by its owner.
        self.spills()
            && (command.spread == Spread::First || reads_value(command, args, key))
            && self.evict_unreadable_key(db, key, now)
    }
}

/// Whether the command uses the key's value, as opposed to replacing it or testing its existence.
fn reads_value(command: &Command, args: Args<'_>, key: &[u8]) -> bool {
    let mut keys = keys_of(command, args).map(|index| args.get(index));
    match command.properties.inputs {
        _ if command.spread == Spread::First => false,
        Inputs::All => true,
        Inputs::None => false,
        Inputs::First => key == args.get(1),
        Inputs::AfterFirst => keys.next() != Some(key) || keys.any(|source| source == key),
        Inputs::FirstAndPatterns => key == args.get(1) || sort::names_by_pattern(args),
    }
}

/// The first and last element of a list.
fn list_ends(shard: &Shard, db: Db, key: &Key<'_>, now: u64) -> Option<Content> {
    let view = shard.peek_view(db, key, Kind::List, now).ok()??;
    let ends = match view {
        View::Large(Large::List(list), _) => {
            [0, list.len() - 1].map(|index| list.iter_from(index, End::Tail).next())
        }
        View::Packed(pack) => [pack.iter().next(), pack.iter().last()],
        _ => unreachable!("the key holds a list"),
    };
    Some(elements(
        Kind::List,
        ends.into_iter().flatten().take(view.len()),
    ))
}

fn elements<'a>(kind: Kind, elements: impl Iterator<Item = Element<'a>>) -> Content {
    let mut packer = Packer::default();
    elements.for_each(|element| packer.push(&element.text()));
    Content::Elements(kind, packer.finish())
}
