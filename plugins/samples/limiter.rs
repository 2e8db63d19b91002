//! A rate limiter for `FCALL`, and a text function for SQL.
//!
//! ```sh
//! rustup target add wasm32-unknown-unknown
//! rustc --edition 2024 --target wasm32-unknown-unknown --crate-type cdylib -O -C lto -C strip=symbols limiter.rs
//! ```

/// `FCALL allow 1 KEY LIMIT WINDOW_MS`: 1 for the first `LIMIT` calls of each window, and then 0.
#[unsafe(no_mangle)]
pub extern "C" fn allow() {
    let (Some(key), Some(limit), Some(window_ms)) = (host::key(0), host::arg(0), host::arg(1)) else {
        host::fail("usage: FCALL allow 1 KEY LIMIT WINDOW_MS")
    };
    let Some(limit) = str::from_utf8(&limit).ok().and_then(|limit| limit.parse::<i64>().ok()) else {
        host::fail("the limit is not a number")
    };
    let count = host::call_for_int([b"INCR", &key]);
    if count == 1 {
        host::call_for_int([b"PEXPIRE", &key, &window_ms]);
    }
    if count > limit {
        host::counter_add("denied", 1.0);
    }
    host::reply_int((count <= limit).into());
}

/// `FCALL_RO used 1 KEY`: the calls in the current window.
#[unsafe(no_mangle)]
pub extern "C" fn used() {
    host::reply_int(host::call_for_int([b"GET", &host::key(0).unwrap_or_default()]));
}

/// SQL: `slug(text) RETURNS text`. Without a reply, the result is NULL.
#[unsafe(no_mangle)]
pub extern "C" fn slug() {
    if let Some(title) = host::arg(0) {
        let words: Vec<&[u8]> = title.split(|byte| !byte.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
        host::reply_string(&words.join(&b'-').to_ascii_lowercase());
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

    pub fn key(index: u32) -> Option<Vec<u8>> {
        read(raw::key, index)
    }

    pub fn arg(index: u32) -> Option<Vec<u8>> {
        read(raw::arg, index)
    }

    /// Tries a small buffer first, and then one of the length that the import reported.
    fn read(import: unsafe extern "C" fn(u32, *mut u8, usize) -> i32, index: u32) -> Option<Vec<u8>> {
        let mut value = vec![0; 64];
        loop {
            let capacity = value.len();
            // SAFETY: the import writes at most `capacity` bytes.
            let length = usize::try_from(unsafe { import(index, value.as_mut_ptr(), capacity) }).ok()?;
            value.resize(length, 0);
            if length <= capacity {
                return Some(value);
            }
        }
    }

    pub fn call_for_int<const N: usize>(arguments: [&[u8]; N]) -> i64 {
        raw::call(arguments.map(|argument| [argument.as_ptr() as usize, argument.len()]).as_ptr(), N);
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
