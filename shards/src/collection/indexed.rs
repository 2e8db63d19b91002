//! What sorted sets and hashes with field TTLs share: a table of members with an ordered index of
//! their handles.

/// Implements the [`LargeValue`](crate::value::LargeValue) methods that do not depend on the sort
/// key, for a type with the fields `members: Members` and `order: Order`, and the methods
/// `member_count` and `purge`.
macro_rules! indexed_members_methods {
    () => {
        #[inline]
        fn len(&self) -> usize {
            self.member_count()
        }

        fn element_bytes(&self) -> usize {
            self.members.element_bytes()
        }

        fn directory_bytes(&self) -> usize {
            self.members.directory_bytes() + self.order.bytes()
        }

        fn bytes(&self, heap: &Heap) -> usize {
            self.members.bytes(heap) + self.order.bytes()
        }

        #[inline]
        fn table(&self) -> Option<&Members> {
            Some(&self.members)
        }

        fn free_some(&mut self, heap: &mut Heap, budget: usize) -> usize {
            let mut freed = self.purge(heap, budget);
            // Free the index first, or its handles would dangle.
            while freed < budget.max(1) {
                if !self.order.change(heap, |order, _| order.free_leaf()) {
                    return freed + self.members.free_some(heap, budget.saturating_sub(freed));
                }
                freed += 1;
            }
            freed
        }

        fn set_undo_active(&mut self, is_active: bool) {
            self.members.set_undo_active(is_active);
        }

        fn is_undo_active(&self) -> bool {
            self.members.is_undo_active()
        }
    };
}

pub(super) use indexed_members_methods;
