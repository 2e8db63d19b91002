//! Access to the host's kernel settings through files under a root directory: `/`, or a fake in
//! tests. Unreadable values are unknown.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

/// A host's `/proc`, `/sys` and other files.
pub(crate) struct Host {
    root: PathBuf,
}

impl Host {
    /// The host whose files are under `root`.
    pub(crate) fn at(root: impl Into<PathBuf>) -> Host {
        Host { root: root.into() }
    }

    /// The local host.
    pub(crate) fn local() -> Host {
        Host::at("/")
    }

    /// Resolves an absolute host path under the root.
    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    pub(crate) fn text(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.path(path)).ok()
    }

    /// Reads a kernel setting. For a list of choices, returns the selected one, which is in
    /// brackets.
    pub(crate) fn value(&self, path: &str) -> Option<String> {
        let text = self.text(path)?;
        let text = text.trim();
        let chosen = text
            .split_once('[')
            .and_then(|(_, rest)| rest.split_once(']'))
            .map(|(word, _)| word);
        Some(if path.ends_with("_cpus") {
            plain_mask(text)
        } else {
            chosen.unwrap_or(text).to_owned()
        })
    }

    pub(crate) fn number(&self, path: &str) -> Option<u64> {
        self.value(path)?.parse().ok()
    }

    /// Lists a directory, sorted by the trailing number in each name.
    pub(crate) fn names(&self, folder: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(folder))
            .into_iter()
            .flatten()
            .flatten();
        let mut names: Vec<String> = entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect();
        names.sort_by_cached_key(|name| (last_number(name), name.clone()));
        names
    }

    /// Whether the setting has any write permission. Some are read-only, such as the affinity of
    /// driver-managed interrupts.
    pub(crate) fn is_settable(&self, path: &str) -> bool {
        fs::metadata(self.path(path)).is_ok_and(|file| file.permissions().mode() & 0o222 != 0)
    }

    /// Writes a kernel setting and verifies that it took effect.
    pub(crate) fn set(&self, path: &str, value: &str) -> io::Result<()> {
        let text = if path.ends_with("_cpus") {
            grouped_mask(value)
        } else {
            value.to_owned()
        };
        OpenOptions::new()
            .write(true)
            .truncate(true)
            .open(self.path(path))?
            .write_all(text.as_bytes())?;
        match self.value(path) {
            Some(now) if now == value => Ok(()),
            now => Err(io::Error::other(format!(
                "the write succeeded but the value is still {}",
                now.unwrap_or_default()
            ))),
        }
    }

    /// The online CPUs.
    pub(crate) fn processors(&self) -> Vec<usize> {
        let ranges = self
            .text("/sys/devices/system/cpu/online")
            .unwrap_or_default();
        let numbers = ranges.trim().split(',').filter_map(|range| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            Some(first.parse().ok()?..=last.parse().ok()?)
        });
        numbers.flatten().collect()
    }

    /// Whether this is a container, which shares its host's kernel.
    pub(crate) fn is_container(&self) -> bool {
        let markers = [
            "/.dockerenv",
            "/run/.containerenv",
            "/run/systemd/container",
        ];
        let is_overlay_root =
            |mount: &str| mount.split(' ').nth(4) == Some("/") && mount.contains(" - overlay ");
        markers.iter().any(|marker| self.path(marker).exists())
            || self
                .text("/proc/self/mountinfo")
                .is_some_and(|mounts| mounts.lines().any(is_overlay_root))
    }

    /// Whether this is a virtual machine.
    pub(crate) fn is_virtual(&self) -> bool {
        let has_flag = |line: &str| {
            line.starts_with("flags") && line.split(' ').any(|flag| flag == "hypervisor")
        };
        self.text("/proc/cpuinfo")
            .is_some_and(|text| text.lines().any(has_flag))
    }

    /// Whether a process with this name is running.
    pub(crate) fn is_running(&self, name: &str) -> bool {
        self.names("/proc").iter().any(|process| {
            process.bytes().all(|byte| byte.is_ascii_digit())
                && self
                    .text(&format!("/proc/{process}/comm"))
                    .is_some_and(|comm| comm.trim() == name)
        })
    }
}

/// The number at the end of a name, such as that of a queue.
pub(crate) fn last_number(name: &str) -> Option<u64> {
    let digits = name.len()
        - name
            .trim_end_matches(|char: char| char.is_ascii_digit())
            .len();
    name[name.len() - digits..].parse().ok()
}

/// Formats a CPU set as a hexadecimal mask.
pub(crate) fn mask_of(processors: &[usize]) -> String {
    let digit = |place: usize| {
        let bits: u32 = (0..4)
            .filter(|bit| processors.contains(&(place * 4 + bit)))
            .map(|bit| 1 << bit)
            .sum();
        char::from_digit(bits, 16).expect("four bits")
    };
    (0..=processors.last().map_or(0, |last| last / 4))
        .rev()
        .map(digit)
        .collect()
}

/// Converts a mask to the kernel's format, with a comma every 32 bits.
fn grouped_mask(mask: &str) -> String {
    let mut groups: Vec<&str> = mask
        .as_bytes()
        .rchunks(8)
        .map(|group| std::str::from_utf8(group).expect("hexadecimal digits"))
        .collect();
    groups.reverse();
    groups.join(",")
}

/// Strips commas and leading zeros from a mask: `00000000,0000000f` becomes `f`.
fn plain_mask(text: &str) -> String {
    let digits = text.replace(',', "");
    let digits = digits.trim_start_matches('0');
    if digits.is_empty() {
        "0".to_owned()
    } else {
        digits.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_kernel_names_and_masks() {
        for (name, number) in [
            ("eth0-TxRx-12", Some(12)),
            ("virtio3-input.0", Some(0)),
            ("virtio3-rx", None),
            ("7", Some(7)),
        ] {
            assert_eq!(last_number(name), number, "{name}");
        }
        for (text, mask) in [
            ("00000000,0000000f", "f"),
            ("0", "0"),
            ("00000001,00000000", "100000000"),
        ] {
            assert_eq!(plain_mask(text), mask);
        }
        assert_eq!(mask_of(&[0, 1, 2, 3, 5]), "2f");
        assert_eq!(
            grouped_mask(&mask_of(&(0..34).collect::<Vec<_>>())),
            "3,ffffffff"
        );
    }
}
