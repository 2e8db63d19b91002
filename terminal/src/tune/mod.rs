//! `corewheel tune`: makes a machine as a server wants it, and takes it back.
//!
//! Nothing changes before somebody says `apply`, and no server ever does that by itself. What was there before is written down first. Everything
//! is a file of the kernel, so what is changed lasts until the machine starts again.

mod record;
mod tuners;

pub(crate) use tuners::Needs;

use crate::host::Host;
use crate::{EXIT_WRONG, Output, ToolError, ended};
use clap::{Args, Subcommand};
use record::{Change, Record};
use serde::Serialize;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use tuners::{Knob, Outlook, TUNERS, Tuner};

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
    #[arg(long, value_name = "FOLDER", default_value = "/", hide = true, global = true)]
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

/// One matter, as it stands here.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Matter {
    pub(crate) name: &'static str,
    pub(crate) state: State,
    /// What was found; or why it is left alone.
    pub(crate) found: String,
    /// Why it matters, where it is not as it should be.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub(crate) reason: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) changes: Vec<Knob>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum State {
    Good,
    /// Better is to be had.
    Wanting,
    /// There is nothing that could be set here.
    Skipped,
}

/// Runs `corewheel tune`.
pub fn run(options: TuneOptions) -> ExitCode {
    ended(tell(&options, &mut std::io::stdout()))
}

fn tell(options: &TuneOptions, out: &mut impl Write) -> Result<u8, ToolError> {
    let host = Host::at(&options.root);
    let chosen = chosen(&options.only)?;
    let what = options.what.unwrap_or(What::Plan);
    if what == What::Revert {
        return revert(&host, &chosen, out);
    }
    let mut matters = look(&host, Needs { forks: options.for_redis }, &chosen);
    let is_any_wanting = matters.iter().any(|matter| !matter.changes.is_empty());
    if options.output == Output::Json {
        let code = match what {
            // People hear what went wrong, programs see how it is now.
            What::Apply if is_any_wanting => {
                let code = apply(&host, &matters, &mut std::io::stderr())?;
                matters = look(&host, Needs { forks: options.for_redis }, &chosen);
                code
            }
            What::Verify if is_any_wanting => EXIT_WRONG,
            _ => 0,
        };
        say(out, serde_json::to_string_pretty(&matters).expect("plain fields") + "\n")?;
        return Ok(code);
    }
    say(out, if what == What::List { matters.iter().map(Matter::line).collect() } else { plan_text(&matters) })?;
    match what {
        What::Apply if is_any_wanting => apply(&host, &matters, out),
        What::Verify if is_any_wanting => Ok(EXIT_WRONG),
        What::Plan if is_any_wanting => {
            say(
                out,
                "\nNothing was changed. Run `corewheel tune apply` to apply these changes and `corewheel tune revert` to undo them.\n",
            )?;
            Ok(0)
        }
        _ => Ok(0),
    }
}

fn say(out: &mut impl Write, text: impl AsRef<str>) -> Result<(), ToolError> {
    match out.write_all(text.as_ref().as_bytes()).map_err(ToolError::step("cannot write output")) {
        // A closed pipe must not cut `apply` short or hide the exit status of `verify`.
        Err(ToolError::BrokenPipe) => Ok(()),
        result => result,
    }
}

/// How everything stands, whoever may change it.
pub(crate) fn matters(host: &Host, needs: Needs) -> Vec<Matter> {
    TUNERS.iter().map(|tuner| Matter::of(tuner, host, needs, false)).collect()
}

/// How these stand, as far as they can be changed from here.
fn look(host: &Host, needs: Needs, chosen: &[&Tuner]) -> Vec<Matter> {
    let is_container = host.is_container();
    chosen.iter().map(|tuner| Matter::of(tuner, host, needs, is_container)).collect()
}

/// What is named, or all.
fn chosen(only: &[String]) -> Result<Vec<&'static Tuner>, ToolError> {
    if let Some(unknown) = only.iter().find(|name| !TUNERS.iter().any(|tuner| tuner.name == **name)) {
        let known = TUNERS.map(|tuner| tuner.name).join(", ");
        return Err(ToolError::Usage(format!("--only: unknown tuner {unknown}; expected one of {known}")));
    }
    Ok(TUNERS.iter().filter(|tuner| only.is_empty() || only.iter().any(|name| name == tuner.name)).collect())
}

impl Matter {
    fn of(tuner: &Tuner, host: &Host, needs: Needs, is_container: bool) -> Matter {
        let matter = |state, found| Matter { name: tuner.name, state, found, reason: "", changes: Vec::new() };
        match (tuner.look)(host, needs) {
            Outlook::Good(found) => matter(State::Good, found),
            Outlook::Skipped(why) => matter(State::Skipped, why),
            Outlook::Wanting { found, .. } if is_container => {
                matter(State::Skipped, format!("{found}; containers share the host's kernel, so run this on the host"))
            }
            Outlook::Wanting { found, knobs } => Matter { reason: tuner.reason, changes: knobs, ..matter(State::Wanting, found) },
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

fn plan_text(matters: &[Matter]) -> String {
    let mut text = String::new();
    for matter in matters {
        text += &matter.line();
        if matter.state == State::Wanting {
            text += &format!("{:28}{}\n", "", matter.reason);
        }
        for Knob { path, now, wanted } in &matter.changes {
            text += &format!("{:28}{path}: {now} -> {wanted}\n", "");
        }
    }
    text
}

fn apply(host: &Host, matters: &[Matter], out: &mut impl Write) -> Result<u8, ToolError> {
    Record::load(host)?.note(matters)?;
    let knobs: Vec<&Knob> = matters.iter().flat_map(|matter| &matter.changes).collect();
    let failures = set_all(host, knobs.iter().map(|knob| (knob.path.as_str(), knob.wanted.as_str())), out)?;
    let done = knobs.len() - failures.len();
    let all = knobs.len();
    say(out, format!("\n{done} of {all} settings changed until the next reboot. Run `corewheel tune revert` to undo.\n"))?;
    Ok(if failures.is_empty() { 0 } else { EXIT_WRONG })
}

/// Changes all that can be changed. The files of those that could not.
fn set_all<'a>(host: &Host, wanted: impl Iterator<Item = (&'a str, &'a str)>, out: &mut impl Write) -> Result<Vec<&'a str>, ToolError> {
    let mut failures = Vec::new();
    for (path, value) in wanted {
        if let Err(error) = host.set(path, value) {
            let hint = if error.kind() == std::io::ErrorKind::PermissionDenied { "; requires root" } else { "" };
            say(out, format!("  cannot set {path} to {value}: {error}{hint}\n"))?;
            failures.push(path);
        }
    }
    Ok(failures)
}

/// Makes everything as it was before the first change, but for what somebody else has changed since.
fn revert(host: &Host, chosen: &[&Tuner], out: &mut impl Write) -> Result<u8, ToolError> {
    let mut record = Record::load(host)?;
    let is_chosen = |change: &Change| chosen.iter().any(|tuner| tuner.name == change.matter);
    let (changes, mut kept): (Vec<Change>, Vec<Change>) = record.changes().iter().cloned().partition(is_chosen);
    if changes.is_empty() {
        say(out, "Nothing was changed by `corewheel tune apply`.\n")?;
        return Ok(0);
    }
    let now = |change: &Change| host.value(&change.path);
    let (ours, others): (Vec<&Change>, Vec<&Change>) = changes.iter().partition(|change| now(change).as_ref() == Some(&change.after));
    for change in others.iter().filter(|change| now(change).as_ref() != Some(&change.before)) {
        let now = now(change).unwrap_or_else(|| "gone".to_owned());
        say(out, format!("  skipped {}: another program changed it to {now}\n", change.path))?;
    }
    let failures = set_all(host, ours.iter().rev().map(|change| (change.path.as_str(), change.before.as_str())), out)?;
    kept.extend(changes.iter().filter(|change| failures.contains(&change.path.as_str())).cloned());
    say(out, format!("{} settings restored.\n", ours.len() - failures.len()))?;
    record.keep(kept)?;
    Ok(if failures.is_empty() { 0 } else { EXIT_WRONG })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::symlink;

    /// A machine of files, removed in the end.
    struct Fake(PathBuf);

    impl Fake {
        fn new(name: &str, files: &[(&str, &str)]) -> Fake {
            let fake = Fake(std::env::temp_dir().join(format!("corewheel-tune-{name}-{}", std::process::id())));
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
            let options = TuneOptions { what: Some(what), only, for_redis: false, output, root: self.0.clone() };
            let mut out = Vec::new();
            let code = tell(&options, &mut out).unwrap_or_else(|trouble| panic!("{trouble}"));
            (code, String::from_utf8(out).expect("text"))
        }
    }

    impl Drop for Fake {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    /// Four processors, and a card with two queues whose interrupts meet on the first.
    fn bare_metal(name: &str) -> Fake {
        let fake = Fake::new(
            name,
            &[
                ("sys/devices/system/cpu/online", "0-3\n"),
                ("sys/devices/system/cpu/cpu0/cpufreq/scaling_governor", "powersave\n"),
                ("sys/devices/system/cpu/cpu0/cpufreq/scaling_available_governors", "performance powersave\n"),
                ("sys/devices/system/clocksource/clocksource0/current_clocksource", "hpet\n"),
                ("sys/devices/system/clocksource/clocksource0/available_clocksource", "tsc hpet acpi_pm \n"),
                ("sys/kernel/mm/transparent_hugepage/enabled", "always madvise [never]\n"),
                ("proc/sys/vm/swappiness", "60\n"),
                ("proc/sys/vm/overcommit_memory", "0\n"),
                ("proc/sys/net/core/somaxconn", "128\n"),
                ("proc/sys/net/core/rps_sock_flow_entries", "0\n"),
                ("proc/sys/fs/nr_open", "1048576\n"),
                ("proc/swaps", "Filename Type Size\n/swap file 1\n"),
                ("proc/interrupts", "     CPU0\n 40: 1 PCI-MSI 1-edge eth0-TxRx-0\n 41: 1 PCI-MSI 2-edge eth0-TxRx-1\n"),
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
        symlink("../../../bus/card", fake.0.join("sys/class/net/eth0/device")).expect("a link");
        fake
    }

    #[test]
    fn what_was_applied_holds_and_can_be_taken_back() {
        let fake = bare_metal("whole");
        let changed = [
            ("sys/devices/system/cpu/cpu0/cpufreq/scaling_governor", "powersave\n", "performance"),
            ("sys/devices/system/clocksource/clocksource0/current_clocksource", "hpet\n", "tsc"),
            ("proc/sys/vm/swappiness", "60\n", "1"),
            ("proc/sys/net/core/somaxconn", "128\n", "4096"),
            ("proc/sys/net/core/rps_sock_flow_entries", "0\n", "32768"),
            ("proc/irq/41/smp_affinity_list", "0\n", "1"),
            ("sys/class/net/eth0/queues/rx-1/rps_cpus", "00000000\n", "f"),
            ("sys/class/net/eth0/queues/rx-1/rps_flow_cnt", "0\n", "16384"),
        ];
        let (code, plan) = fake.run(What::Plan, &[]);
        assert!(code == 0 && plan.contains("/proc/sys/vm/swappiness: 60 -> 1") && plan.contains("Nothing was changed."), "{plan}");
        assert_eq!(fake.run(What::Verify, &[]).0, EXIT_WRONG);
        for (path, before, _) in changed {
            assert_eq!(fake.read(path), before, "{path}: nothing was to change");
        }
        let (code, told) = fake.run(What::Apply, &[]);
        assert_eq!(code, 0, "{told}");
        for (path, _, after) in changed {
            assert_eq!(fake.read(path), after, "{path}");
        }
        assert_eq!(fake.run(What::Verify, &[]).0, 0);
        assert_eq!(fake.read("proc/irq/40/smp_affinity_list"), "0\n", "it was on a processor of its own");
        assert_eq!(fake.read("sys/class/net/lo/queues/rx-0/rps_cpus"), "00000000\n", "there is no card behind it");
        let (code, told) = fake.run(What::Revert, &[]);
        assert!(code == 0 && told.ends_with("settings restored.\n"), "{told}");
        for (path, before, _) in changed.iter().filter(|(path, ..)| !path.ends_with("_cpus")) {
            assert_eq!(fake.read(path), before.trim(), "{path}");
        }
        assert_eq!(fake.read("sys/class/net/eth0/queues/rx-1/rps_cpus"), "0");
        assert!(fake.run(What::Revert, &[]).1.starts_with("Nothing was changed"));
    }

    #[test]
    fn the_first_value_is_remembered_and_others_changes_are_left_alone() {
        let fake = bare_metal("twice");
        fake.run(What::Apply, &["swapping", "accept-queue"]);
        assert_eq!(fake.read("proc/sys/vm/swappiness"), "1");
        assert_eq!(fake.read("sys/devices/system/cpu/cpu0/cpufreq/scaling_governor"), "powersave\n", "it was not named");
        // Somebody has another opinion meanwhile.
        fake.write("proc/sys/vm/swappiness", "50\n");
        fake.run(What::Apply, &["swapping"]);
        fake.write("proc/sys/net/core/somaxconn", "65535\n");
        assert!(fake.run(What::Revert, &["clock"]).1.starts_with("Nothing was changed"));
        let (code, told) = fake.run(What::Revert, &["accept-queue"]);
        assert!(code == 0 && told.contains("/proc/sys/net/core/somaxconn: another program changed it to 65535"), "{told}");
        assert_eq!(fake.read("proc/sys/vm/swappiness"), "1", "it was not named");
        assert_eq!(fake.run(What::Revert, &[]), (0, "1 settings restored.\n".to_owned()));
        assert_eq!((fake.read("proc/sys/vm/swappiness"), fake.read("proc/sys/net/core/somaxconn")), ("60".into(), "65535\n".into()));
        // The next start of the machine is the end of it: whoever sets the same value then is somebody else.
        fake.run(What::Apply, &["swapping"]);
        fake.write("proc/sys/kernel/random/boot_id", "another\n");
        assert!(fake.run(What::Revert, &[]).1.starts_with("Nothing was changed"));
        assert_eq!(fake.read("proc/sys/vm/swappiness"), "1");
    }

    #[test]
    fn programs_read_how_it_is_after_a_change() {
        let fake = bare_metal("programs");
        for (what, code, state) in [(What::Verify, EXIT_WRONG, "wanting"), (What::Apply, 0, "good"), (What::Verify, 0, "good")] {
            let (ended, told) = fake.run_as(what, &["swapping"], Output::Json);
            let told: serde_json::Value = serde_json::from_str(&told).expect("one document");
            assert_eq!((ended, &told[0]["name"], &told[0]["state"]), (code, &"swapping".into(), &state.into()));
        }
    }

    #[test]
    fn what_cannot_be_set_is_left_alone_with_a_reason() {
        let fake = bare_metal("reasons");
        fake.write("proc/7/comm", "irqbalance\n");
        fs::remove_dir_all(fake.0.join("sys/devices/system/cpu/cpu0")).expect("it is there");
        fake.write("proc/cpuinfo", "processor : 0\nflags : fpu hypervisor sse\n");
        fake.write("sys/devices/system/clocksource/clocksource0/available_clocksource", "hpet\n");
        let (_, list) = fake.run(What::List, &["interrupts", "frequency", "clock"]);
        for reason in ["managed by irqbalance", "controlled by the hypervisor", "no stable TSC"] {
            assert!(list.contains(reason), "{reason}: {list}");
        }
        // The kernel may know a setting and not give it away.
        fs::remove_file(fake.0.join("proc/sys/vm/swappiness")).expect("it is there");
        assert!(fake.run(What::List, &["swapping"]).1.contains("this kernel has no vm.swappiness"));
        fake.write("run/.containerenv", "");
        let (code, told) = fake.run(What::Apply, &[]);
        assert!(code == 0 && told.contains("run this on the host") && fake.read("proc/sys/net/core/somaxconn") == "128\n", "{told}");
        let options = TuneOptions { what: None, only: vec!["speed".into()], for_redis: false, output: Output::Text, root: fake.0.clone() };
        assert!(matches!(tell(&options, &mut Vec::new()), Err(ToolError::Usage(why)) if why.contains("one of huge-pages, ")));
    }
}
