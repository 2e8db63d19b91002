//! A rate limiter for `FCALL`, and a text function for SQL.
//!
//! ```sh
//! rustup target add wasm32-unknown-unknown
//! rustc --edition 2024 --target wasm32-unknown-unknown --crate-type cdylib \
//!     -O -C lto -C strip=symbols limiter.rs
//! ```
//!
//! The module's allocator is interpreted like the rest of it, so these functions keep their data on
//! the stack.

use host::Buffer;

/// `FCALL allow 1 KEY LIMIT [WINDOW_MS]`: 1 for the first `LIMIT` calls of each window, and then 0.
/// The default window is a second.
#[unsafe(no_mangle)]
pub extern "C" fn allow() {
    let mut key = Buffer::uninit();
    let mut argument = Buffer::uninit();
    let (Some(key), Some(limit)) = (host::key(0, &mut key), host::arg(0, &mut argument)) else {
        host::fail("usage: FCALL allow 1 KEY LIMIT [WINDOW_MS]")
    };
    let Some(limit) = parse(limit) else {
        host::fail("the limit is not a number")
    };
    let count = host::call_for_int([b"INCR", key]);
    if count == 1 {
        host::call_for_int([
            b"PEXPIRE",
            key,
            host::arg(1, &mut argument).map_or(b"1000", |window| window),
        ]);
    }
    if count > limit {
        host::counter_add("denied", 1.0);
    }
    host::reply_int((count <= limit).into());
}

/// `FCALL_RO used 1 KEY`: the calls in the current window.
#[unsafe(no_mangle)]
pub extern "C" fn used() {
    host::reply_int(host::call_for_int([
        b"GET",
        host::key(0, &mut Buffer::uninit()).unwrap_or_default(),
    ]));
}

/// SQL: `slug(text) RETURNS text`. Without a reply, the result is NULL.
#[unsafe(no_mangle)]
pub extern "C" fn slug() {
    let mut buffer = Buffer::uninit();
    let Some(text) = host::arg(0, &mut buffer) else {
        return;
    };
    let mut length = 0;
    let mut is_in_word = false;
    for index in 0..text.len() {
        let byte = text[index];
        let was_in_word = std::mem::replace(&mut is_in_word, byte.is_ascii_alphanumeric());
        if is_in_word || was_in_word {
            text[length] = if is_in_word {
                byte.to_ascii_lowercase()
            } else {
                b'-'
            };
            length += 1;
        }
    }
    host::reply_string(text[..length].strip_suffix(b"-").unwrap_or(&text[..length]));
}

fn parse(digits: &[u8]) -> Option<i64> {
    let add = |number: i64, digit: &u8| {
        digit
            .is_ascii_digit()
            .then(|| number * 10 + i64::from(digit - b'0'))
    };
    if (1..=18).contains(&digits.len()) {
        digits.iter().try_fold(0, add)
    } else {
        None
    }
}

/// Safe wrappers of the imports.
mod host {
    mod raw {
        #[link(wasm_import_module = "corewheel")]
        unsafe extern "C" {
            pub fn key(index: u32, to: *mut u8, capacity: usize) -> i32;
            pub fn arg(index: u32, to: *mut u8, capacity: usize) -> i32;
            pub safe fn call(arguments: *const [usize; 2], count: usize) -> u32;
            pub safe fn result_int() -> i64;
            pub safe fn reply_int(value: i64);
            pub safe fn reply_string(value: *const u8, length: usize);
            pub safe fn fail(message: *const u8, length: usize) -> !;
            pub safe fn counter_add(name: *const u8, length: usize, value: f64);
        }
    }

    pub use raw::reply_int;

    pub type Buffer = std::mem::MaybeUninit<[u8; 16384]>;

    pub fn key(index: u32, buffer: &mut Buffer) -> Option<&mut [u8]> {
        read(raw::key, index, buffer)
    }

    pub fn arg(index: u32, buffer: &mut Buffer) -> Option<&mut [u8]> {
        read(raw::arg, index, buffer)
    }

    fn read(
        import: unsafe extern "C" fn(u32, *mut u8, usize) -> i32,
        index: u32,
        buffer: &mut Buffer,
    ) -> Option<&mut [u8]> {
        let start = buffer.as_mut_ptr().cast::<u8>();
        let capacity = size_of::<Buffer>();
        // SAFETY: the import writes at most `capacity` bytes.
        let length = usize::try_from(unsafe { import(index, start, capacity) }).ok()?;
        if length > capacity {
            fail("an argument exceeds 16 KiB")
        }
        // SAFETY: the import has written `length` bytes.
        Some(unsafe { std::slice::from_raw_parts_mut(start, length) })
    }

    pub fn call_for_int<const N: usize>(arguments: [&[u8]; N]) -> i64 {
        raw::call(
            arguments
                .map(|argument| [argument.as_ptr() as usize, argument.len()])
                .as_ptr(),
            N,
        );
        raw::result_int()
    }

    pub fn reply_string(value: &[u8]) {
        raw::reply_string(value.as_ptr(), value.len());
    }

    pub fn fail(message: &str) -> ! {
        raw::fail(message.as_ptr(), message.len())
    }

    pub fn counter_add(name: &str, value: f64) {
        raw::counter_add(name.as_ptr(), name.len(), value);
    }
}
