"""The division of CPUs between a server and its load generator, on described topologies."""

import os
import unittest

from judge.cpus import Division, divide, doubling_counts, physical_cores

# Siblings are numbered far apart on most servers, and next to each other in many virtual machines.
DISTANT_SIBLINGS = [(cpu, cpu + 4) for cpu in range(4)]
ADJACENT_SIBLINGS = [(cpu, cpu + 1) for cpu in range(0, 8, 2)]


class Cpus(unittest.TestCase):
    def test_the_generator_avoids_the_siblings_of_the_server(self) -> None:
        self.assertEqual(divide(DISTANT_SIBLINGS, 2), Division([0, 1], [2, 3, 6, 7]))
        self.assertEqual(divide(ADJACENT_SIBLINGS, 2), Division([0, 2], [4, 6, 5, 7]))

    def test_the_generator_shares_once_less_than_a_quarter_is_spare(self) -> None:
        cores = [(cpu,) for cpu in range(16)]
        self.assertEqual([count for count in range(1, 17) if divide(cores, count).is_shared], [13, 14, 15, 16])
        self.assertEqual(divide(cores, 13).generator, list(range(16)))

    def test_counts_end_with_the_whole_machine(self) -> None:
        self.assertEqual(doubling_counts([(cpu, cpu + 24) for cpu in range(24)]), [1, 2, 4, 8, 16, 24, 32, 48])
        self.assertEqual(doubling_counts([(0,)]), [1])

    def test_impossible_counts_are_refused(self) -> None:
        for count in (0, 9):
            with self.assertRaisesRegex(ValueError, f"on {count} of 8 CPUs"):
                divide(DISTANT_SIBLINGS, count)

    def test_each_allowed_cpu_is_in_one_core(self) -> None:
        self.assertEqual(sorted(cpu for core in physical_cores() for cpu in core), sorted(os.sched_getaffinity(0)))
