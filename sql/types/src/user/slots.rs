//! The process's table of type definitions.
//!
//! A [`UserType`] is the number of a slot. The slot holds its definition for as long as the
//! definition's [`Owner`] exists, and is then used again. The table therefore grows only to the
//! largest number of definitions that were ever in use at once.
//!
//! Equal definitions share one slot, whichever sessions and databases use them.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{
    Arc, LazyLock, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockReadGuard, Weak,
};

use super::UserKind;
use crate::Type;

/// Each further segment has twice as many slots as the one before.
const FIRST_SEGMENT_SLOTS: usize = 64;
/// A vacant slot is used again only after this many others. A handle that has outlived its owner
/// then finds its slot vacant, which fails an assertion.
const VACANT_SLOTS_MIN: usize = 1024;

/// Slots never move, so reading one takes no global lock.
static SEGMENTS: [OnceLock<Box<[Slot]>>; 32] = [const { OnceLock::new() }; 32];
static REGISTRY: LazyLock<Mutex<Registry>> = LazyLock::new(Mutex::default);

/// A handle to one version of a user-defined type. It is valid while a
/// [`TypeArena`](super::TypeArena) keeps the definition.
#[derive(Clone, Copy)]
pub struct UserType(usize);

struct Slot {
    /// What [`Type::Array`] points to for an array of this type.
    ty: Type,
    // These five are read for each value, so they are outside the lock. They change only while
    // no valid handle exists.
    is_defined: AtomicBool,
    oid: AtomicU32,
    is_domain: AtomicBool,
    is_composite: AtomicBool,
    is_range: AtomicBool,
    definition: RwLock<Definition>,
}

pub(super) struct Definition {
    /// Without its schema.
    pub(super) name: Arc<str>,
    pub(super) kind: UserKind,
    owner: Weak<Owner>,
}

/// Vacates a slot when it is dropped.
pub(super) struct Owner {
    pub(super) handle: UserType,
    /// Its key in [`Registry::by_content`].
    content: Arc<str>,
    /// The owners of the user-defined types in the definition.
    _components: Vec<Arc<Owner>>,
}

/// Dropping an [`Owner`] takes its lock, so none may be dropped while it is held.
#[derive(Default)]
struct Registry {
    by_content: HashMap<Arc<str>, Weak<Owner>>,
    /// The oldest first.
    vacant: VecDeque<UserType>,
    /// How many slots have ever been used.
    slot_count: usize,
}

fn registry() -> MutexGuard<'static, Registry> {
    REGISTRY.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Owner {
    /// The owner of this definition, which is entered in the table unless it is there.
    pub(super) fn of(oid: u32, name: &str, kind: UserKind) -> Arc<Self> {
        // A component prints its slot, so the text differs for each version of a component.
        let content: Arc<str> = format!("{oid} {name:?} {kind:?}").into();
        let mut registry = registry();
        if let Some(owner) = registry.by_content.get(&content).and_then(Weak::upgrade) {
            return owner;
        }
        let components = kind.components().into_iter().filter_map(Type::user_type);
        let owner = Arc::new(Self {
            handle: registry.take_slot(),
            content: content.clone(),
            _components: components.filter_map(UserType::owner).collect(),
        });
        let definition = Definition {
            name: name.into(),
            kind,
            owner: Arc::downgrade(&owner),
        };
        owner.handle.slot().store(oid, definition);
        registry.by_content.insert(content, Arc::downgrade(&owner));
        owner
    }

    /// Approximate bytes of memory.
    pub(super) fn bytes(&self) -> usize {
        // The definition takes about as much as its text.
        size_of::<Self>() + size_of::<Slot>() + 2 * self.content.len()
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        let mut registry = registry();
        // While this waited for the lock, another thread may have defined the same type again.
        let entry = registry.by_content.get(&self.content);
        if entry.is_some_and(|owner| std::ptr::eq(owner.as_ptr(), self)) {
            registry.by_content.remove(&self.content);
        }
        self.handle.slot().store(0, Definition::vacant());
        registry.vacant.push_back(self.handle);
    }
}

impl Registry {
    fn take_slot(&mut self) -> UserType {
        if self.vacant.len() > VACANT_SLOTS_MIN
            && let Some(handle) = self.vacant.pop_front()
        {
            return handle;
        }
        self.slot_count += 1;
        UserType(self.slot_count - 1)
    }
}

impl Slot {
    fn new(number: usize) -> Self {
        Self {
            ty: Type::User(UserType(number)),
            is_defined: AtomicBool::new(false),
            oid: AtomicU32::new(0),
            is_domain: AtomicBool::new(false),
            is_composite: AtomicBool::new(false),
            is_range: AtomicBool::new(false),
            definition: RwLock::new(Definition::vacant()),
        }
    }

    fn store(&self, oid: u32, definition: Definition) {
        let is_defined = definition.owner.strong_count() > 0;
        let is_domain = matches!(definition.kind, UserKind::Domain(..));
        let is_composite = matches!(definition.kind, UserKind::Composite(_));
        let is_range = matches!(definition.kind, UserKind::Range(_));
        // A handle reaches another thread only through a lock or a channel, which orders these.
        self.is_defined.store(is_defined, Ordering::Relaxed);
        self.oid.store(oid, Ordering::Relaxed);
        self.is_domain.store(is_domain, Ordering::Relaxed);
        self.is_composite.store(is_composite, Ordering::Relaxed);
        self.is_range.store(is_range, Ordering::Relaxed);
        let lock = self.definition.write();
        *lock.unwrap_or_else(PoisonError::into_inner) = definition;
    }

    fn read(&self) -> RwLockReadGuard<'_, Definition> {
        let lock = self.definition.read();
        lock.unwrap_or_else(PoisonError::into_inner)
    }

    fn is_occupied(&self) -> bool {
        self.read().owner.strong_count() > 0
    }
}

impl Definition {
    fn vacant() -> Self {
        Self {
            name: Arc::default(),
            kind: UserKind::Enum(Arc::default()),
            owner: Weak::new(),
        }
    }
}

/// The segment of a slot, and its position in that segment.
fn locate(number: usize) -> (usize, usize) {
    let segment = (number / FIRST_SEGMENT_SLOTS + 1).ilog2() as usize;
    let first_number = (FIRST_SEGMENT_SLOTS << segment) - FIRST_SEGMENT_SLOTS;
    (segment, number - first_number)
}

impl UserType {
    /// The handle with this [number](Self::number), unless its slot is vacant.
    pub(super) fn numbered(number: usize) -> Option<Self> {
        let (segment, position) = locate(number);
        let slot = &SEGMENTS.get(segment)?.get()?[position];
        slot.is_occupied().then_some(Self(number))
    }

    /// Unique among the definitions that exist at one time.
    pub(super) fn number(self) -> usize {
        self.0
    }

    fn slot(self) -> &'static Slot {
        let (segment, position) = locate(self.0);
        let slots = SEGMENTS[segment].get_or_init(|| {
            let first_number = self.0 - position;
            let numbers = first_number..first_number + (FIRST_SEGMENT_SLOTS << segment);
            numbers.map(Slot::new).collect()
        });
        &slots[position]
    }

    fn occupied_slot(self) -> &'static Slot {
        let slot = self.slot();
        // A vacant slot would read as an empty enum, and give wrong results.
        let is_defined = slot.is_defined.load(Ordering::Relaxed);
        assert!(is_defined, "no arena keeps the type {}", self.0);
        slot
    }

    /// A table's row type has the OID of the table, and an anonymous record that of `record`.
    pub fn oid(self) -> u32 {
        self.occupied_slot().oid.load(Ordering::Relaxed)
    }

    /// What its values are.
    pub fn kind(self) -> UserKind {
        self.definition().kind.clone()
    }

    pub(crate) fn name(self) -> Arc<str> {
        self.definition().name.clone()
    }

    pub(super) fn is_domain(self) -> bool {
        self.occupied_slot().is_domain.load(Ordering::Relaxed)
    }

    pub(super) fn is_composite(self) -> bool {
        self.occupied_slot().is_composite.load(Ordering::Relaxed)
    }

    pub(super) fn is_range(self) -> bool {
        self.occupied_slot().is_range.load(Ordering::Relaxed)
    }

    pub(super) fn is_enum(self) -> bool {
        !self.is_domain() && !self.is_composite() && !self.is_range()
    }

    pub(super) fn definition(self) -> RwLockReadGuard<'static, Definition> {
        self.occupied_slot().read()
    }

    pub(crate) fn array(self) -> Type {
        Type::Array(&self.slot().ty)
    }

    pub(super) fn owner(self) -> Option<Arc<Owner>> {
        self.definition().owner.upgrade()
    }

    /// A reference that dangles once the definition has been freed.
    pub fn downgrade(self) -> Weak<dyn Send + Sync> {
        self.definition().owner.clone()
    }
}

impl fmt::Debug for UserType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.name(), self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_cover_all_numbers_in_order() {
        let positions = (0..4).flat_map(|segment| {
            (0..FIRST_SEGMENT_SLOTS << segment).map(move |position| (segment, position))
        });
        for (number, expected) in positions.enumerate() {
            assert_eq!(locate(number), expected);
        }
        assert!(UserType::numbered(usize::MAX / 4).is_none());
    }

    #[test]
    fn the_slots_of_freed_definitions_are_used_again() {
        for round in 0..4 * VACANT_SLOTS_MIN {
            let name = format!("reused{round}");
            let owner = Owner::of(20_000, &name, UserKind::Domain(Type::Int4, 0));
            assert_eq!(*owner.handle.name(), *name);
            assert!(owner.handle.number() < 2 * VACANT_SLOTS_MIN);
        }
    }

    #[test]
    fn a_definition_can_be_made_while_another_thread_frees_it() {
        let define_and_drop = || {
            for _ in 0..2000 {
                let owner = Owner::of(20_001, "raced", UserKind::Domain(Type::Int4, 0));
                assert_eq!(owner.handle.oid(), 20_001);
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(define_and_drop);
            scope.spawn(define_and_drop);
        });
        let registry = registry();
        assert!(!registry.by_content.keys().any(|key| key.contains("raced")));
    }
}
