//! Compares the current listing with the released one.

use super::listing::{BY_ALIAS, Entry, IMPL, Listing, Location, UNNAMEABLE};

/// Promises that a signature may gain but not lose.
const QUALIFIERS: [&str; 4] = ["const ", "provided ", "exhaustive ", "unit "];

pub(super) struct Difference {
    pub(super) path: String,
    pub(super) location: Location,
    pub(super) change: Change,
}

pub(super) enum Change {
    Removed,
    Signature {
        released: String,
        current: String,
    },
    /// A new variant or field of an exhaustive type.
    NewInExhaustive,
    NewRequiredItem,
    NewPath,
    NewMember,
}

/// A module that was added or removed is reported without its contents.
pub(super) fn differences(released: &Listing, current: &Listing) -> Vec<Difference> {
    let mut found = Vec::new();
    for (path, old) in &released.0 {
        if let Some(new) = current.0.get(path) {
            compare_entries(path, old, new, &mut found);
        } else if let Some(location) = parent_location(path, current) {
            found.push(Difference {
                path: path.clone(),
                location,
                change: Change::Removed,
            });
        }
    }
    for (path, new) in &current.0 {
        if !released.0.contains_key(path) && parent_location(path, released).is_some() {
            found.push(Difference {
                path: path.clone(),
                location: new.location.clone(),
                change: Change::NewPath,
            });
        }
    }
    found
}

/// `None` if the parent module is not in `listing`. An unnameable type comes and goes with the
/// signatures that mention it.
fn parent_location(path: &str, listing: &Listing) -> Option<Location> {
    match path.rsplit_once("::") {
        Some((parent, _)) => listing.0.get(parent).map(|entry| entry.location.clone()),
        None => (!path.starts_with(UNNAMEABLE)).then(|| Location {
            file: "Cargo.toml".to_string(),
            line: 1,
        }),
    }
}

fn compare_entries(path: &str, old: &Entry, new: &Entry, found: &mut Vec<Difference>) {
    let mut report = |name: &str, location: &Location, change| {
        found.push(Difference {
            path: format!("{path}{name}"),
            location: location.clone(),
            change,
        })
    };
    let changed = |old: &str, new: &str| Change::Signature {
        released: old.to_string(),
        current: new.to_string(),
    };
    if !is_compatible(&old.signature, &new.signature) {
        report("", &new.location, changed(&old.signature, &new.signature));
    }
    if old.same_as().is_some() {
        return;
    }
    for member in &old.members {
        // Several impl blocks may define one name.
        if !new.members.iter().any(|other| {
            other.name == member.name && is_compatible(&member.signature, &other.signature)
        }) {
            match new.member(&member.name) {
                Some(other) => report(
                    &member.name,
                    &other.location,
                    changed(&member.signature, &other.signature),
                ),
                None if variant_of(&member.name)
                    .is_some_and(|variant| new.member(variant).is_none()) => {}
                None => report(&member.name, &new.location, Change::Removed),
            }
        }
    }
    let is_trait = old
        .signature
        .trim_start_matches("unsafe ")
        .starts_with("trait");
    for member in new
        .members
        .iter()
        .filter(|member| old.member(&member.name).is_none() && !member.name.starts_with(IMPL))
    {
        let is_variant = member.signature.ends_with("variant");
        let owner = match variant_of(&member.name).map(|variant| old.member(variant)) {
            Some(Some(variant)) => &variant.signature,
            Some(None) => continue,
            None => &old.signature,
        };
        let change = if (is_variant || member.name.contains('.'))
            && (owner.starts_with("exhaustive ") || owner.starts_with("unit "))
        {
            Change::NewInExhaustive
        } else if is_variant {
            continue;
        } else if is_trait
            && !member.signature.starts_with("provided ")
            && !member.signature.contains(" for dyn ")
        {
            Change::NewRequiredItem
        } else {
            Change::NewMember
        };
        report(&member.name, &member.location, change);
    }
}

fn is_compatible(old: &str, new: &str) -> bool {
    let forms = |new: &str| new == old || old.strip_suffix(BY_ALIAS) == Some(new);
    forms(new)
        || QUALIFIERS
            .iter()
            .filter_map(|qualifier| new.strip_prefix(qualifier))
            .any(forms)
}

/// The variant, if the member is one of its fields.
fn variant_of(member: &str) -> Option<&str> {
    member
        .split_once('.')
        .map(|(variant, _)| variant)
        .filter(|variant| variant.starts_with("::"))
}
