//! The allocator of one Lua VM. It wraps the global allocator, tracks usage and enforces a limit.
//!
//! An allocation over the limit fails, and the requesting script ends with an error. The process
//! never aborts.

use std::alloc::Layout;
use std::cell::Cell;
use std::ffi::c_void;

/// Lua expects `malloc` alignment, but its widest value needs only eight bytes.
const ALIGNMENT: usize = 8;

/// A VM's memory usage and limit.
pub(crate) struct Memory {
    used_bytes: Cell<usize>,
    used_bytes_max: usize,
}

impl Memory {
    pub(crate) fn new(used_bytes_max: usize) -> Memory {
        Memory {
            used_bytes: Cell::new(0),
            used_bytes_max,
        }
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.used_bytes.get()
    }

    pub(crate) fn used_bytes_max(&self) -> usize {
        self.used_bytes_max
    }
}

/// The `lua_Alloc` callback: allocates, reallocates or, if the new size is 0, frees a block.
///
/// # Safety
/// `context` must point to a live [`Memory`]. `block` must be null, or allocated by this function
/// with size `old_bytes`.
pub(crate) unsafe extern "C" fn allocate(
    context: *mut c_void,
    block: *mut c_void,
    old_bytes: usize,
    new_bytes: usize,
) -> *mut c_void {
    // SAFETY: by this function's contract.
    let memory = unsafe { &*context.cast::<Memory>() };
    let old_bytes = if block.is_null() { 0 } else { old_bytes };
    let used_bytes = memory.used_bytes.get() - old_bytes + new_bytes;
    // Shrinking must not fail.
    if new_bytes > old_bytes && used_bytes > memory.used_bytes_max {
        return std::ptr::null_mut();
    }
    let layout = |bytes| Layout::from_size_align(bytes, ALIGNMENT);
    // SAFETY: no zero-sized layout is requested, and each block is freed or resized with the layout
    // it was allocated with.
    let allocated = unsafe {
        match (old_bytes, new_bytes) {
            (0, 0) => return std::ptr::null_mut(),
            (0, _) => {
                layout(new_bytes).map_or(std::ptr::null_mut(), |layout| std::alloc::alloc(layout))
            }
            (_, 0) => {
                std::alloc::dealloc(
                    block.cast(),
                    Layout::from_size_align_unchecked(old_bytes, ALIGNMENT),
                );
                memory.used_bytes.set(used_bytes);
                return std::ptr::null_mut();
            }
            _ => std::alloc::realloc(
                block.cast(),
                Layout::from_size_align_unchecked(old_bytes, ALIGNMENT),
                new_bytes,
            ),
        }
    };
    if !allocated.is_null() {
        memory.used_bytes.set(used_bytes);
    }
    allocated.cast()
}
