"""Divides a machine's CPUs between a server and its load generator."""

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

# The hardware threads of one physical core.
Core = tuple[int, ...]
# With a smaller share of the physical cores, the generator could not saturate the server.
GENERATOR_SHARE_MIN = 1 / 4


@dataclass(frozen=True)
class Division:
    server: list[int]
    generator: list[int]

    @property
    def is_shared(self) -> bool:
        return not set(self.server).isdisjoint(self.generator)


def physical_cores() -> list[Core]:
    """The CPUs that this process may use, grouped by physical core."""
    by_siblings: dict[str, list[int]] = {}
    for cpu in sorted(os.sched_getaffinity(0)):
        siblings = Path(f"/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list").read_text()
        by_siblings.setdefault(siblings, []).append(cpu)
    return [tuple(cpus) for cpus in by_siblings.values()]


def divide(cores: Sequence[Core], server_cpus: int) -> Division:
    """Gives the server one thread of each core before a second one, and the generator the unused cores, or all if too few remain."""
    by_preference = sorted((rank, cpu) for core in cores for rank, cpu in enumerate(core))
    every_cpu = [cpu for _, cpu in by_preference]
    if not 1 <= server_cpus <= len(every_cpu):
        raise ValueError(f"cannot run a server on {server_cpus} of {len(every_cpu)} CPUs")
    server = every_cpu[:server_cpus]
    spare_cores = [core for core in cores if set(core).isdisjoint(server)]
    if len(spare_cores) < GENERATOR_SHARE_MIN * len(cores):
        return Division(server, every_cpu)
    spare_cpus = {cpu for core in spare_cores for cpu in core}
    return Division(server, [cpu for cpu in every_cpu if cpu in spare_cpus])


def doubling_counts(cores: Sequence[Core]) -> list[int]:
    """The powers of two, the number of physical cores and the number of CPUs."""
    cpu_count = sum(map(len, cores))
    powers = {1 << exponent for exponent in range(cpu_count.bit_length())}
    return sorted(powers | {len(cores), cpu_count})
