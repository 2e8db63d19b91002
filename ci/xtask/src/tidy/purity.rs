//! Forbids I/O and clocks in deterministic code, `unsafe` outside a list of modules, and unfinished
//! code.
//!
//! `shards` gets the time from its caller and does no I/O, so replay, followers and the simulator
//! run the same code as a live server. `engine` does its I/O through `netio`, except during startup
//! and on background threads. The same rules apply to their unit tests.

use super::edges::paths;
use super::scan::word_positions;
use super::{File, Finding};

/// A folder whose sources must do no I/O and read no clock.
struct Pure {
    folder: &'static str,
    /// The forbidden modules of `std`.
    modules: &'static [&'static str],
    /// The forbidden clock types, from any crate.
    types: &'static [&'static str],
    /// Exempt paths or prefixes: code that runs before the event loop or off the data path.
    except: &'static [&'static str],
}

const PURE: &[Pure] = &[
    Pure {
        folder: "services/",
        modules: &["fs", "net", "thread", "process", "env", "os"],
        types: &["Instant", "SystemTime"],
        except: &[],
    },
    Pure {
        folder: "shards/src/",
        modules: &["fs", "net", "thread", "process", "env", "os"],
        types: &["Instant", "SystemTime"],
        except: &[],
    },
    Pure {
        folder: "lib/wire/src/",
        modules: &["fs", "net", "thread", "process", "env", "os"],
        types: &["Instant", "SystemTime"],
        except: &[],
    },
    Pure {
        folder: "lib/lua/src/",
        modules: &["fs", "net", "thread", "process", "env", "os"],
        types: &["Instant", "SystemTime"],
        except: &[],
    },
    Pure {
        folder: "engine/",
        modules: &["fs", "net"],
        types: &["Instant", "SystemTime"],
        // None of these does I/O on the path of a request for a key.
        except: &[
            // Tests that start the binary or read generated documents.
            "engine/tests/",
            // The program, and reading the configuration.
            "engine/src/bin/corewheel/certificates.rs",
            "engine/src/bin/corewheel/daemon.rs",
            "engine/src/bin/corewheel/data_directory.rs",
            "engine/src/bin/corewheel/demo",
            "engine/src/bin/corewheel/force_recover.rs",
            "engine/src/bin/corewheel/healthcheck.rs",
            "engine/src/bin/corewheel/hot_restart.rs",
            "engine/src/bin/corewheel/hot_restart/spool.rs",
            "engine/src/bin/corewheel/import_expiry.rs",
            "engine/src/bin/corewheel/main.rs",
            "engine/src/bin/corewheel/redis_files.rs",
            "engine/config/src/args/mod.rs",
            "engine/config/src/args/warnings.rs",
            "engine/config/src/baseline.rs",
            "engine/config/src/certificates.rs",
            "engine/config/src/disk_limit.rs",
            "engine/config/src/password_file.rs",
            "engine/config/src/redis_conf/tests.rs",
            "engine/config/src/replica_set/",
            "engine/config/src/settings/bind.rs",
            "engine/config/src/settings/file.rs",
            "engine/config/src/settings/mod.rs",
            "engine/config/src/text_file.rs",
            "engine/base/src/clock/boot.rs",
            "engine/persistence/src/raft_log/standalone_wal.rs",
            "engine/src/runtime/replication_shard.rs",
            // Small files that are read at startup or by an administrative command.
            "engine/auth/src/jwt",
            "engine/auth/src/users.rs",
            "engine/src/commands/info.rs",
            "engine/src/commands/metrics.rs",
            "engine/base/src/host_memory.rs",
            "engine/config/src/namespaces/file.rs",
            "engine/persistence/src/data_dir.rs",
            "engine/persistence/src/replica_state.rs",
            "engine/persistence/src/timeline.rs",
            // Background threads.
            "engine/auth/src/audit/mod.rs",
            "engine/persistence/src/access_file.rs",
            "engine/src/psync/replica/",
            "engine/upstream/",
            "engine/src/memory/capacity_forecast.rs",
            // Durations that are only reported.
            "engine/base/src/clock/stopwatch.rs",
            // Types only.
            "engine/auth/src/lockout.rs",
            "engine/src/exec/authorize.rs",
            "engine/config/src/gateway_socket.rs",
            "engine/src/runtime/banner.rs",
        ],
    },
];

/// The only paths that may contain `unsafe`.
const UNSAFE_PATHS: &[&str] = &[
    "netio/",                    // the kernel's interfaces
    "engine/src/memory/alloc",   // calls to mimalloc
    "loadgen/src/machine",       // the load generator's thread pinning
    "loadgen/src/port/",         // the load generator's sockets
    "lib/wasm/samples/",         // a WebAssembly module's imports
    "lib/lua/src/lua",           // Lua's C API
    "lib/lua/src/vm",            // the Lua state
    "lib/lua/src/memory",        // Lua's allocator
    "lib/lua/src/coroutine",     // native stacks for scripts
    "lib/lua/tests/replacement", // an unmodified Lua to compare with
    "lib/wire/src/short_copy",   // copies of short strings
    "shards/src/simd.rs",        // calls of code that needs AVX2
    "shards/src/storage/arena",  // mapped memory
    "shards/src/storage/heap",   // records in their own arena
    "shards/src/storage/record", // records read in place
    "shards/src/storage/table",  // cache-line buckets
    // Copies of cold records, which stay borrowed while more are read.
    "shards/src/storage/retained.rs",
    // The C library's cube root, which PostgreSQL calls.
    "sql/types/src/functions/cbrt.rs",
    // PostgreSQL's parser.
    "sql/syntax/src/library.rs",
];

pub(super) fn check(file: &File, found: &mut Vec<Finding>) {
    if !file.is_rust() {
        return;
    }
    check_devices(file, found);
    check_unsafe(file, found);
    check_unfinished(file, found);
}

fn check_devices(file: &File, found: &mut Vec<Finding>) {
    let Some(pure) = PURE.iter().find(|pure| file.path.starts_with(pure.folder)) else {
        return;
    };
    if pure
        .except
        .iter()
        .any(|except| file.path.starts_with(except))
    {
        return;
    }
    for path in paths(&file.code, "std") {
        if pure.modules.contains(&path.first.as_str()) {
            let what = format!(
                "`std::{}` is forbidden in `{}`; I/O belongs in netio",
                path.first, pure.folder
            );
            found.push(file.finding(path.line, "device", what));
        }
    }
    for (index, line) in file.code.lines().enumerate() {
        for name in pure.types {
            if word_positions(line, name).next().is_some() {
                let what = format!(
                    "`{name}` reads a clock; pass the time into `{}` instead",
                    pure.folder
                );
                found.push(file.finding(index + 1, "clock", what));
            }
        }
    }
}

fn check_unsafe(file: &File, found: &mut Vec<Finding>) {
    if UNSAFE_PATHS
        .iter()
        .any(|prefix| file.path.starts_with(prefix))
    {
        return;
    }
    for (index, line) in file.code.lines().enumerate() {
        if word_positions(line, "unsafe").next().is_some() {
            let what = "`unsafe` is allowed only in the paths listed in tidy/purity.rs".to_string();
            found.push(file.finding(index + 1, "unsafe", what));
        }
    }
}

/// Markers of work that is not done, and tests that do not run.
fn check_unfinished(file: &File, found: &mut Vec<Finding>) {
    let marks: Vec<_> = ["todo!", "unimplemented!", "dbg!"]
        .into_iter()
        .filter(|mark| file.code.contains(mark))
        .collect();
    for (index, line) in file.code.lines().enumerate() {
        for mark in &marks {
            let name = mark.trim_end_matches('!');
            if word_positions(line, name)
                .any(|position| line[position + name.len()..].starts_with('!'))
            {
                found.push(file.finding(index + 1, "unfinished", format!("remove `{mark}`")));
            }
        }
        if line.trim_start().starts_with("#[ignore") {
            found.push(file.finding(
                index + 1,
                "unfinished",
                "fix or delete the ignored test".to_string(),
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::check_findings;

    #[test]
    fn deterministic_code_does_no_io() {
        check_findings(
            &[(
                "shards/src/a.rs",
                "//! Head.\nuse std::fs::File;\nuse std::{fmt, net::TcpStream};\n",
            )],
            &["shards/src/a.rs:2: device", "shards/src/a.rs:3: device"],
        );
        check_findings(
            &[(
                "shards/src/a.rs",
                "//! Head.\nfn f() { std::thread::spawn(g); let t = Instant::now(); }\n",
            )],
            &["shards/src/a.rs:2: device", "shards/src/a.rs:2: clock"],
        );
        check_findings(
            &[(
                "shards/tests/fuzz.rs",
                "//! Head.\nuse std::time::Instant;\n",
            )],
            &[],
        );
        check_findings(
            &[(
                "engine/src/runtime/core.rs",
                "//! Head.\nuse std::net::TcpStream;\n",
            )],
            &["engine/src/runtime/core.rs:2: device"],
        );
        check_findings(
            &[(
                "engine/base/src/clock/boot.rs",
                "//! Head.\nuse std::fs;\nuse std::time::Instant;\n",
            )],
            &[],
        );
        check_findings(
            &[(
                "netio/src/uring.rs",
                "//! Head.\nuse std::net::TcpStream;\n",
            )],
            &[],
        );
    }

    #[test]
    fn unsafe_is_allowed_only_in_listed_paths() {
        let text = "//! Head.\nfn f() { unsafe { g() } }\n";
        check_findings(
            &[("shards/src/command.rs", text)],
            &["shards/src/command.rs:2: unsafe"],
        );
        check_findings(
            &[("loadgen/src/a.rs", text)],
            &["loadgen/src/a.rs:2: unsafe"],
        );
        check_findings(
            &[
                ("netio/src/uring.rs", text),
                ("shards/src/storage/table/bucket.rs", text),
            ],
            &[],
        );
        check_findings(
            &[(
                "shards/src/b.rs",
                "//! Head.\n#![forbid(unsafe_code)]\n// unsafe\n",
            )],
            &[],
        );
    }

    #[test]
    fn unfinished_work_is_reported() {
        check_findings(
            &[(
                "shards/src/a.rs",
                "//! Head.\nfn f() { todo!() }\nfn todo() {}\n#[ignore]\nfn g() { dbg!(1); }\n",
            )],
            &[
                "shards/src/a.rs:2: unfinished",
                "shards/src/a.rs:4: unfinished",
                "shards/src/a.rs:5: unfinished",
            ],
        );
    }
}
