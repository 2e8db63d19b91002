//! `corewheel tune`: applies and reverts the kernel settings recommended for a server.
//!
//! Only an explicit `apply` changes settings; the server never does. The original values are
//! recorded first. All settings are kernel files, so changes last until reboot.

mod record;
mod tuners;

pub(crate) use tuners::ServerProfile;

use crate::host::Host;
use crate::{EXIT_FAILED, Output, ToolError, ended};
use clap::{Args, Subcommand};
use record::{Change, Record};
use serde::Serialize;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use tuners::{Assessment, Setting, TUNERS, Tuner};

/// Tune kernel settings: preview, apply or revert changes.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct TuneOptions {
    #[command(subcommand)]
    what: Option<What>,
    /// Limit to these tuners (see `tune list`)
    #[arg(long, value_name = "NAME", value_delimiter = ',', global = true)]
    only: Vec<String>,
    /// Tune for a server that forks to save, such as Redis or Valkey
    #[arg(long, global = true)]
    for_redis: bool,
    /// Output format
    #[arg(long, short, value_enum, default_value_t = Output::Text, global = true)]
    output: Output,
    /// Root directory containing /proc, /sys and /var
    #[arg(
        long,
        value_name = "FOLDER",
        default_value = "/",
        hide = true,
        global = true
    )]
    root: PathBuf,
}

const EXAMPLES: &str = "Examples:
  corewheel tune                            preview the changes
  corewheel tune apply --only swapping,frequency
  corewheel tune verify                     check the settings, for example after a reboot
  corewheel tune revert                     restore the original values

Exit status: 0 success, 1 a change or verification failed, 2 usage error.
Changes last until reboot; corewheel-tune.service reapplies them at boot.";

#[derive(Clone, Copy, PartialEq, Eq, Subcommand)]
enum What {
    /// List the tuners and their current state.
    List,
    /// Preview the changes without applying them (default).
    Plan,
    /// Apply the changes and record the original values.
    Apply,
    /// Restore the original values.
    Revert,
    /// Exit with status 1 if any setting needs tuning.
    Verify,
}

/// The result of one tuner on this host.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct TunerResult {
    pub(crate) name: &'static str,
    pub(crate) state: State,
    /// The current value, or the reason for skipping.
    pub(crate) found: String,
    /// Why the setting matters; empty unless it needs a change.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub(crate) reason: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) changes: Vec<Setting>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum State {
    Good,
    /// The setting should be changed.
    Wanting,
    /// The setting cannot be changed here.
    Skipped,
}

/// Runs `corewheel tune`.
pub fn run(options: TuneOptions) -> ExitCode {
    ended(execute(&options, &mut std::io::stdout()))
}

fn execute(options: &TuneOptions, out: &mut impl Write) -> Result<u8, ToolError> {
    let host = Host::at(&options.root);
    let chosen = chosen(&options.only)?;
    let what = options.what.unwrap_or(What::Plan);
    if what == What::Revert {
        return revert(&host, &chosen, out);
    }
    let mut results = inspect(
        &host,
        ServerProfile {
            forks: options.for_redis,
        },
        &chosen,
    );
    let needs_changes = results.iter().any(|result| !result.changes.is_empty());
    if options.output == Output::Json {
        let code = match what {
            // Failures go to standard error, and the JSON shows the resulting state.
            What::Apply if needs_changes => {
                let code = apply(&host, &results, &mut std::io::stderr())?;
                results = inspect(
                    &host,
                    ServerProfile {
                        forks: options.for_redis,
                    },
                    &chosen,
                );
                code
            }
            What::Verify if needs_changes => EXIT_FAILED,
            _ => 0,
        };
        write_output(
            out,
            serde_json::to_string_pretty(&results).expect("plain fields") + "\n",
        )?;
        return Ok(code);
    }
    write_output(
        out,
        if what == What::List {
            results.iter().map(TunerResult::line).collect()
        } else {
            plan_text(&results)
        },
    )?;
    match what {
        What::Apply if needs_changes => apply(&host, &results, out),
        What::Verify if needs_changes => Ok(EXIT_FAILED),
        What::Plan if needs_changes => {
            write_output(
                out,
                "\nNothing was changed. Run `corewheel tune apply` to apply these changes and \
                 `corewheel tune revert` to undo them.\n",
            )?;
            Ok(0)
        }
        _ => Ok(0),
    }
}

fn write_output(out: &mut impl Write, text: impl AsRef<str>) -> Result<(), ToolError> {
    match out
        .write_all(text.as_ref().as_bytes())
        .map_err(ToolError::step("cannot write output"))
    {
        // A closed pipe must not cut `apply` short or hide the exit status of `verify`.
        Err(ToolError::BrokenPipe) => Ok(()),
        result => result,
    }
}

/// Runs all tuners, including those whose settings cannot be changed from inside a container.
pub(crate) fn inspect_all(host: &Host, profile: ServerProfile) -> Vec<TunerResult> {
    TUNERS
        .iter()
        .map(|tuner| TunerResult::of(tuner, host, profile, false))
        .collect()
}

/// Runs the chosen tuners. In a container, settings that need a change are reported as skipped.
fn inspect(host: &Host, profile: ServerProfile, chosen: &[&Tuner]) -> Vec<TunerResult> {
    let is_container = host.is_container();
    chosen
        .iter()
        .map(|tuner| TunerResult::of(tuner, host, profile, is_container))
        .collect()
}

/// The tuners named in `only`, or all if it is empty.
fn chosen(only: &[String]) -> Result<Vec<&'static Tuner>, ToolError> {
    if let Some(unknown) = only
        .iter()
        .find(|name| !TUNERS.iter().any(|tuner| tuner.name == **name))
    {
        let known = TUNERS.map(|tuner| tuner.name).join(", ");
        return Err(ToolError::Usage(format!(
            "--only: unknown tuner {unknown}; expected one of {known}"
        )));
    }
    Ok(TUNERS
        .iter()
        .filter(|tuner| only.is_empty() || only.iter().any(|name| name == tuner.name))
        .collect())
}

impl TunerResult {
    fn of(tuner: &Tuner, host: &Host, profile: ServerProfile, is_container: bool) -> TunerResult {
        let result = |state, found| TunerResult {
            name: tuner.name,
            state,
            found,
            reason: "",
            changes: Vec::new(),
        };
        match (tuner.inspect)(host, profile) {
            Assessment::Good(found) => result(State::Good, found),
            Assessment::Skipped(why) => result(State::Skipped, why),
            Assessment::Wanting { found, .. } if is_container => result(
                State::Skipped,
                format!("{found}; containers share the host's kernel, so run this on the host"),
            ),
            Assessment::Wanting { found, settings } => TunerResult {
                reason: tuner.reason,
                changes: settings,
                ..result(State::Wanting, found)
            },
        }
    }

    fn line(&self) -> String {
        let state = match self.state {
            State::Good => "good",
            State::Wanting => "to change",
            State::Skipped => "skipped",
        };
        format!("  {:<13} {state:<11} {}\n", self.name, self.found)
    }
}

fn plan_text(results: &[TunerResult]) -> String {
    let mut text = String::new();
    for result in results {
        text += &result.line();
        if result.state == State::Wanting {
            text += &format!("{:28}{}\n", "", result.reason);
        }
        for Setting { path, now, wanted } in &result.changes {
            text += &format!("{:28}{path}: {now} -> {wanted}\n", "");
        }
    }
    text
}

fn apply(host: &Host, results: &[TunerResult], out: &mut impl Write) -> Result<u8, ToolError> {
    Record::load(host)?.add(results)?;
    let settings: Vec<&Setting> = results.iter().flat_map(|result| &result.changes).collect();
    let failures = set_all(
        host,
        settings
            .iter()
            .map(|setting| (setting.path.as_str(), setting.wanted.as_str())),
        out,
    )?;
    let done = settings.len() - failures.len();
    let all = settings.len();
    write_output(
        out,
        format!(
            "\n{done} of {all} settings changed until the next reboot. Run `corewheel tune revert` \
             to undo.\n"
        ),
    )?;
    Ok(if failures.is_empty() { 0 } else { EXIT_FAILED })
}

/// Writes as many settings as possible. Returns the paths that failed.
fn set_all<'a>(
    host: &Host,
    wanted: impl Iterator<Item = (&'a str, &'a str)>,
    out: &mut impl Write,
) -> Result<Vec<&'a str>, ToolError> {
    let mut failures = Vec::new();
    for (path, value) in wanted {
        if let Err(error) = host.set(path, value) {
            let hint = if error.kind() == std::io::ErrorKind::PermissionDenied {
                "; requires root"
            } else {
                ""
            };
            write_output(
                out,
                format!("  cannot set {path} to {value}: {error}{hint}\n"),
            )?;
            failures.push(path);
        }
    }
    Ok(failures)
}

/// Restores the original values, except those that another program has changed since.
fn revert(host: &Host, chosen: &[&Tuner], out: &mut impl Write) -> Result<u8, ToolError> {
    let mut record = Record::load(host)?;
    let is_chosen = |change: &Change| chosen.iter().any(|tuner| tuner.name == change.matter);
    let (changes, mut retained): (Vec<Change>, Vec<Change>) =
        record.changes().iter().cloned().partition(is_chosen);
    if changes.is_empty() {
        write_output(out, "Nothing was changed by `corewheel tune apply`.\n")?;
        return Ok(0);
    }
    let now = |change: &Change| host.value(&change.path);
    let (ours, others): (Vec<&Change>, Vec<&Change>) = changes
        .iter()
        .partition(|change| now(change).as_ref() == Some(&change.after));
    for change in others
        .iter()
        .filter(|change| now(change).as_ref() != Some(&change.before))
    {
        let now = now(change).unwrap_or_else(|| "gone".to_owned());
        write_output(
            out,
            format!(
                "  skipped {}: another program changed it to {now}\n",
                change.path
            ),
        )?;
    }
    let failures = set_all(
        host,
        ours.iter()
            .rev()
            .map(|change| (change.path.as_str(), change.before.as_str())),
        out,
    )?;
    retained.extend(
        changes
            .iter()
            .filter(|change| failures.contains(&change.path.as_str()))
            .cloned(),
    );
    write_output(
        out,
        format!("{} settings restored.\n", ours.len() - failures.len()),
    )?;
    record.retain(retained)?;
    Ok(if failures.is_empty() { 0 } else { EXIT_FAILED })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::symlink;

    /// A fake host in a temporary directory, removed on drop.
    struct Fake(PathBuf);

    impl Fake {
        fn new(name: &str, files: &[(&str, &str)]) -> Fake {
            let fake = Fake(
                std::env::temp_dir().join(format!("corewheel-tune-{name}-{}", std::process::id())),
            );
            files.iter().for_each(|(path, text)| fake.write(path, text));
            fake
        }

        fn write(&self, path: &str, text: &str) {
            let path = self.0.join(path);
            fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
            fs::write(path, text).expect("a file");
        }

        fn read(&self, path: &str) -> String {
            fs::read_to_string(self.0.join(path)).expect("a file")
        }

        fn run(&self, what: What, only: &[&str]) -> (u8, String) {
            self.run_as(what, only, Output::Text)
        }

        fn run_as(&self, what: What, only: &[&str], output: Output) -> (u8, String) {
            let only = only.iter().map(|name| (*name).to_owned()).collect();
            let options = TuneOptions {
                what: Some(what),
                only,
                for_redis: false,
                output,
                root: self.0.clone(),
            };
            let mut out = Vec::new();
            let code = execute(&options, &mut out).unwrap_or_else(|error| panic!("{error}"));
            (code, String::from_utf8(out).expect("text"))
        }
    }

    impl Drop for Fake {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    /// A host with four CPUs and a NIC with two queues, whose interrupts both go to CPU 0.
    fn bare_metal(name: &str) -> Fake {
        let fake = Fake::new(
            name,
            &[
                ("sys/devices/system/cpu/online", "0-3\n"),
                (
                    "sys/devices/system/cpu/cpu0/cpufreq/scaling_governor",
                    "powersave\n",
                ),
                (
                    "sys/devices/system/cpu/cpu0/cpufreq/scaling_available_governors",
                    "performance powersave\n",
                ),
                (
                    "sys/devices/system/clocksource/clocksource0/current_clocksource",
                    "hpet\n",
                ),
                (
                    "sys/devices/system/clocksource/clocksource0/available_clocksource",
                    "tsc hpet acpi_pm \n",
                ),
                (
                    "sys/kernel/mm/transparent_hugepage/enabled",
                    "always madvise [never]\n",
                ),
                ("proc/sys/vm/swappiness", "60\n"),
                ("proc/sys/vm/overcommit_memory", "0\n"),
                ("proc/sys/net/core/somaxconn", "128\n"),
                ("proc/sys/net/core/rps_sock_flow_entries", "0\n"),
                ("proc/sys/fs/nr_open", "1048576\n"),
                ("proc/swaps", "Filename Type Size\n/swap file 1\n"),
                (
                    "proc/interrupts",
                    "     CPU0\n 40: 1 PCI-MSI 1-edge eth0-TxRx-0\n 41: 1 PCI-MSI 2-edge \
                     eth0-TxRx-1\n",
                ),
                ("proc/irq/40/smp_affinity_list", "0\n"),
                ("proc/irq/41/smp_affinity_list", "0\n"),
                ("sys/bus/card/msi_irqs/40", ""),
                ("sys/bus/card/msi_irqs/41", ""),
                ("sys/class/net/eth0/queues/rx-0/rps_cpus", "00000000\n"),
                ("sys/class/net/eth0/queues/rx-0/rps_flow_cnt", "0\n"),
                ("sys/class/net/eth0/queues/rx-1/rps_cpus", "00000000\n"),
                ("sys/class/net/eth0/queues/rx-1/rps_flow_cnt", "0\n"),
                ("sys/class/net/lo/queues/rx-0/rps_cpus", "00000000\n"),
            ],
        );
        symlink(
            "../../../bus/card",
            fake.0.join("sys/class/net/eth0/device"),
        )
        .expect("a link");
        fake
    }

    #[test]
    fn apply_verify_and_revert() {
        let fake = bare_metal("whole");
        let changed = [
            (
                "sys/devices/system/cpu/cpu0/cpufreq/scaling_governor",
                "powersave\n",
                "performance",
            ),
            (
                "sys/devices/system/clocksource/clocksource0/current_clocksource",
                "hpet\n",
                "tsc",
            ),
            ("proc/sys/vm/swappiness", "60\n", "1"),
            ("proc/sys/net/core/somaxconn", "128\n", "4096"),
            ("proc/sys/net/core/rps_sock_flow_entries", "0\n", "32768"),
            ("proc/irq/41/smp_affinity_list", "0\n", "1"),
            ("sys/class/net/eth0/queues/rx-1/rps_cpus", "00000000\n", "f"),
            (
                "sys/class/net/eth0/queues/rx-1/rps_flow_cnt",
                "0\n",
                "16384",
            ),
        ];
        let (code, plan) = fake.run(What::Plan, &[]);
        assert!(
            code == 0
                && plan.contains("/proc/sys/vm/swappiness: 60 -> 1")
                && plan.contains("Nothing was changed."),
            "{plan}"
        );
        assert_eq!(fake.run(What::Verify, &[]).0, EXIT_FAILED);
        for (path, before, _) in changed {
            assert_eq!(
                fake.read(path),
                before,
                "{path}: plan and verify must not change it"
            );
        }
        let (code, output) = fake.run(What::Apply, &[]);
        assert_eq!(code, 0, "{output}");
        for (path, _, after) in changed {
            assert_eq!(fake.read(path), after, "{path}");
        }
        assert_eq!(fake.run(What::Verify, &[]).0, 0);
        assert_eq!(
            fake.read("proc/irq/40/smp_affinity_list"),
            "0\n",
            "already on the right CPU"
        );
        assert_eq!(
            fake.read("sys/class/net/lo/queues/rx-0/rps_cpus"),
            "00000000\n",
            "loopback is not a NIC"
        );
        let (code, output) = fake.run(What::Revert, &[]);
        assert!(
            code == 0 && output.ends_with("settings restored.\n"),
            "{output}"
        );
        for (path, before, _) in changed.iter().filter(|(path, ..)| !path.ends_with("_cpus")) {
            assert_eq!(fake.read(path), before.trim(), "{path}");
        }
        assert_eq!(fake.read("sys/class/net/eth0/queues/rx-1/rps_cpus"), "0");
        assert!(
            fake.run(What::Revert, &[])
                .1
                .starts_with("Nothing was changed")
        );
    }

    #[test]
    fn revert_restores_originals_and_skips_external_changes() {
        let fake = bare_metal("twice");
        fake.run(What::Apply, &["swapping", "accept-queue"]);
        assert_eq!(fake.read("proc/sys/vm/swappiness"), "1");
        assert_eq!(
            fake.read("sys/devices/system/cpu/cpu0/cpufreq/scaling_governor"),
            "powersave\n",
            "not selected by --only"
        );
        // Another program changes the setting.
        fake.write("proc/sys/vm/swappiness", "50\n");
        fake.run(What::Apply, &["swapping"]);
        fake.write("proc/sys/net/core/somaxconn", "65535\n");
        assert!(
            fake.run(What::Revert, &["clock"])
                .1
                .starts_with("Nothing was changed")
        );
        let (code, output) = fake.run(What::Revert, &["accept-queue"]);
        assert!(
            code == 0
                && output
                    .contains("/proc/sys/net/core/somaxconn: another program changed it to 65535"),
            "{output}"
        );
        assert_eq!(
            fake.read("proc/sys/vm/swappiness"),
            "1",
            "not selected by --only"
        );
        assert_eq!(
            fake.run(What::Revert, &[]),
            (0, "1 settings restored.\n".to_owned())
        );
        assert_eq!(
            (
                fake.read("proc/sys/vm/swappiness"),
                fake.read("proc/sys/net/core/somaxconn")
            ),
            ("60".into(), "65535\n".into())
        );
        // A reboot invalidates the record: the same value afterwards was set by another program.
        fake.run(What::Apply, &["swapping"]);
        fake.write("proc/sys/kernel/random/boot_id", "another\n");
        assert!(
            fake.run(What::Revert, &[])
                .1
                .starts_with("Nothing was changed")
        );
        assert_eq!(fake.read("proc/sys/vm/swappiness"), "1");
    }

    #[test]
    fn json_output_shows_state_after_apply() {
        let fake = bare_metal("programs");
        for (what, code, state) in [
            (What::Verify, EXIT_FAILED, "wanting"),
            (What::Apply, 0, "good"),
            (What::Verify, 0, "good"),
        ] {
            let (status, output) = fake.run_as(what, &["swapping"], Output::Json);
            let output: serde_json::Value = serde_json::from_str(&output).expect("one document");
            assert_eq!(
                (status, &output[0]["name"], &output[0]["state"]),
                (code, &"swapping".into(), &state.into())
            );
        }
    }

    #[test]
    fn unavailable_settings_are_skipped_with_reason() {
        let fake = bare_metal("reasons");
        fake.write("proc/7/comm", "irqbalance\n");
        fs::remove_dir_all(fake.0.join("sys/devices/system/cpu/cpu0")).expect("the fixture has it");
        fake.write(
            "proc/cpuinfo",
            "processor : 0\nflags : fpu hypervisor sse\n",
        );
        fake.write(
            "sys/devices/system/clocksource/clocksource0/available_clocksource",
            "hpet\n",
        );
        let (_, list) = fake.run(What::List, &["interrupts", "frequency", "clock"]);
        for reason in [
            "managed by irqbalance",
            "controlled by the hypervisor",
            "no stable TSC",
        ] {
            assert!(list.contains(reason), "{reason}: {list}");
        }
        // The kernel may not expose a setting.
        fs::remove_file(fake.0.join("proc/sys/vm/swappiness")).expect("the fixture has it");
        assert!(
            fake.run(What::List, &["swapping"])
                .1
                .contains("this kernel has no vm.swappiness")
        );
        fake.write("run/.containerenv", "");
        let (code, output) = fake.run(What::Apply, &[]);
        assert!(
            code == 0
                && output.contains("run this on the host")
                && fake.read("proc/sys/net/core/somaxconn") == "128\n",
            "{output}"
        );
        let options = TuneOptions {
            what: None,
            only: vec!["speed".into()],
            for_redis: false,
            output: Output::Text,
            root: fake.0.clone(),
        };
        std::assert_matches!(execute(&options, &mut Vec::new()),
            Err(ToolError::Usage(why)) if why.contains("one of huge-pages, "));
    }
}
