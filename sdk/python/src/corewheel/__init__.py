"""Client for Corewheel's versioned keys, locks, state machines, jobs and application clusters. Times are in milliseconds."""

from ._client import Client
from ._groups import Group, GroupEvent, Leader, Member, Membership, Message
from ._jobs import Attempt, Job, Policy, Queue
from ._keys import Change, Comparison, Entry, Keys
from ._leases import Lease, Lock, Signal
from ._machines import Instance, MachineEvent, Machines, Transition
from ._transport import CorewheelError

__all__ = [
    "Attempt",
    "Change",
    "Client",
    "Comparison",
    "CorewheelError",
    "Entry",
    "Group",
    "GroupEvent",
    "Instance",
    "Job",
    "Keys",
    "Leader",
    "Lease",
    "Lock",
    "MachineEvent",
    "Machines",
    "Member",
    "Membership",
    "Message",
    "Policy",
    "Queue",
    "Signal",
    "Transition",
]
