/** Application clusters: membership, election and messaging. docs/sdks.md describes the layout, which all SDKs share. */

import { randomUUID } from "node:crypto";
import { type Entry, Keys, parseEntry, type RawEntry } from "./keys.js";
import { acquire, grant, type Lease, type Lock, monitorKey, supervise, TTL_MS } from "./leases.js";
import { CorewheelError, type Integer, POLL_MS, sleep, type Transport } from "./transport.js";

const MESSAGE_BYTES_MAX = 1 << 20;
const BACKLOG_BYTES_MAX = 16 << 20;
const INBOX_MESSAGES_MAX = 10_000;
const INBOX_TTL_MS = 7 * 86_400_000;
const REDELIVERY_MS = 1000;
const ENQUEUE = `
if redis.call('XLEN', KEYS[1]) >= ${INBOX_MESSAGES_MAX} then return 0 end
redis.call('XADD', KEYS[1], '*', 'message', ARGV[1])
return redis.call('PEXPIRE', KEYS[1], ${INBOX_TTL_MS})
`;

export interface Member {
  id: string;
  roles: string[];
  tags: Record<string, string>;
  /** Exact topics, or prefixes followed by `*`. */
  topics: string[];
}

export interface Leader {
  id: string;
  epoch: number;
}

export type GroupEvent = { type: "join" | "leave"; member: Member } | { type: "leader"; leader: Leader | null };

export interface Message {
  /** Duplicates of a message have the same ID. */
  id: string;
  sender: string;
  topic: string;
  data: unknown;
}

export interface JoinOptions extends Partial<Omit<Member, "id">> {
  /** Handles one message at a time. It may be called before `join` resolves. */
  onMessage?: (message: Message) => unknown;
  ttlMs?: number;
}

export interface SendOptions {
  to?: string;
  role?: string;
  /** At least once, instead of at most once. */
  reliable?: boolean;
}

type Streams = [key: Buffer, entries: [id: Buffer, fields: Buffer[]][]][];

const parseMember = (entry: Entry): Member => JSON.parse(String(entry.value));
const parseLeader = (entry: Entry): Leader => ({ id: String(entry.value), epoch: entry.createRevision });

function accepts(member: Member, topic: string): boolean {
  return member.topics.some((pattern) => (pattern.endsWith("*") ? topic.startsWith(pattern.slice(0, -1)) : topic === pattern));
}

export class Group {
  readonly prefix: string;

  constructor(
    private readonly transport: Transport,
    name: string,
  ) {
    if (!name || name.includes("/")) throw new TypeError(`group name '${name}' is empty or contains '/'`);
    this.prefix = `groups/${name}/`;
  }

  /** Throws MEMBEREXISTS while the ID is in use. */
  join(id: string, { roles = [], tags = {}, topics = ["*"], onMessage, ttlMs = TTL_MS }: JoinOptions = {}): Promise<Membership> {
    return Membership.open(this.transport, this, { id, roles, tags, topics: onMessage ? topics : [] }, onMessage, ttlMs);
  }

  async members(role?: string): Promise<Member[]> {
    const { entries } = await new Keys(this.transport).range(`${this.prefix}members/`);
    return entries.map(parseMember).filter((member) => role === undefined || member.roles.includes(role));
  }

  async leader(): Promise<Leader | null> {
    const [, entry] = await this.transport.call<[Integer, RawEntry | null]>(["ELECTION.LEADER", `${this.prefix}leader`], true);
    return entry && parseLeader(parseEntry(entry));
  }

  /** Yields the current members as joins and the current leader, then every change. */
  async *events({ signal }: { signal?: AbortSignal } = {}): AsyncGenerator<GroupEvent, void> {
    let known = new Map<number, Entry>();
    let knownEpoch: number | undefined;
    for await (const entries of new Keys(this.transport).mirror(this.prefix, { signal })) {
      const under = (folder: string) => [...entries.values()].filter((entry) => entry.key.startsWith(this.prefix + folder));
      const members = new Map(under("members/").map((entry) => [entry.createRevision, entry]));
      const candidates = under("leader/").map(parseLeader);
      const leader = candidates.sort((a, b) => a.epoch - b.epoch).at(0) ?? null;
      for (const [joined, entry] of known) if (!members.has(joined)) yield { type: "leave", member: parseMember(entry) };
      for (const [joined, entry] of members) if (!known.has(joined)) yield { type: "join", member: parseMember(entry) };
      if (leader?.epoch !== knownEpoch) yield { type: "leader", leader };
      [known, knownEpoch] = [members, leader?.epoch];
    }
  }
}

/** This process's place in a group. */
export class Membership {
  private handling: Promise<unknown> = Promise.resolve();
  private backlogBytes = 0;
  private campaigning = false;

  private constructor(
    private readonly transport: Transport,
    private readonly group: Group,
    private readonly lease: Lease,
    readonly member: Member,
    private readonly onMessage: JoinOptions["onMessage"],
  ) {}

  static async open(transport: Transport, group: Group, member: Member, onMessage: JoinOptions["onMessage"], ttlMs: number) {
    const loss = new AbortController();
    const membership = new Membership(transport, group, await grant(transport, ttlMs, loss), member, onMessage);
    const registered = membership.register(loss);
    // Deliver nothing until the ID is ours.
    await (membership.handling = registered.catch(() => membership.close()).catch(transport.warn));
    await registered;
    if (onMessage) supervise(loss, () => membership.readInbox());
    return membership;
  }

  /** Once this aborts, close the membership and join again. */
  get lost(): AbortSignal {
    return this.lease.lost;
  }

  /** Waits to become leader. The lock's token is the epoch, and closing it resigns. */
  async campaign({ waitMs = Infinity } = {}): Promise<Lock> {
    if (this.campaigning) throw new CorewheelError("HELD", "this member's previous campaign is still open");
    this.campaigning = true;
    const candidate = [`${this.group.prefix}leader`, this.lease.id];
    return acquire(this.transport, this.lease, ["ELECTION.CAMPAIGN", ...candidate, this.member.id], waitMs, async () => {
      await this.transport.poll(["ELECTION.RESIGN", ...candidate], this.lost).finally(() => (this.campaigning = false));
    });
  }

  /** Sends JSON data to one member, a role, or everyone including the sender. */
  async send(topic: string, data: unknown, { to, role, reliable }: SendOptions = {}): Promise<void> {
    if (to !== undefined && role !== undefined) throw new TypeError("give either `to` or `role`");
    const message = Buffer.from(JSON.stringify({ id: randomUUID(), sender: this.member.id, topic, data }));
    if (message.length > MESSAGE_BYTES_MAX) throw new CorewheelError("TOOLARGE", `the message exceeds ${MESSAGE_BYTES_MAX} bytes`);
    if (!reliable) {
      await this.transport.call(["PUBLISH", this.channel({ to, role }), message]);
      return;
    }
    const recipients =
      to !== undefined ? [to] : (await this.group.members(role)).filter((each) => accepts(each, topic)).map(({ id }) => id);
    if (!recipients.length) throw new CorewheelError("NOMEMBER", `no addressed member accepts topic '${topic}'`);
    const added = await Promise.all(recipients.map((id) => this.transport.call(["EVAL", ENQUEUE, 1, this.inbox(id), message], true)));
    const full = recipients.filter((_, index) => !Number(added[index]));
    if (full.length) throw new CorewheelError("INBOXFULL", `not sent to ${full.join(", ")}: ${INBOX_MESSAGES_MAX} messages are waiting`);
  }

  /** Leaves the group and resigns. */
  close(): Promise<void> {
    return this.lease.close();
  }

  private async register(loss: AbortController): Promise<void> {
    const { id, roles } = this.member;
    // Subscribe before becoming visible.
    if (this.onMessage) {
      const channels = [{}, { to: id }, ...roles.map((role) => ({ role }))].map((target) => this.channel(target));
      supervise(loss, await this.transport.subscribe(channels, (message) => this.enqueue(message), this.lost));
    }
    const key = `${this.group.prefix}members/${id}`;
    const put = ["PUT", key, JSON.stringify(this.member), "LEASE", this.lease.id];
    const command = ["KV.TXN", "IF", "CREATE", key, "=", 0, "THEN", ...put, "GET", key, "ELSE", "GET", key];
    const [, , replies] = await this.transport.call<[Integer, Integer, RawEntry[]]>(command, true);
    const entry = parseEntry(replies[replies.length - 1]);
    if (entry.lease !== this.lease.id) throw new CorewheelError("MEMBEREXISTS", `member '${id}' has already joined`);
    monitorKey(this.transport, key, entry.createRevision, loss);
  }

  private async readInbox(): Promise<void> {
    const inbox = this.inbox(this.member.id);
    while (!this.lost.aborted) {
      const reply = await this.transport.poll<Streams>(["XREAD", "COUNT", 16, "BLOCK", POLL_MS, "STREAMS", inbox, 0], this.lost);
      for (const [id, [, message]] of reply?.[0][1] ?? []) {
        if (!(await (this.handling = this.handling.then(() => this.deliver(String(message)))))) {
          await sleep(REDELIVERY_MS, this.lost);
          break;
        }
        await this.transport.poll(["XDEL", inbox, id], this.lost);
      }
    }
  }

  /** Pub/sub has no backpressure, so a slow handler loses messages. */
  private enqueue(message: string): void {
    if (this.backlogBytes > BACKLOG_BYTES_MAX) return this.transport.warn(new Error("dropping a message: the handler is too slow"));
    this.backlogBytes += message.length;
    this.handling = this.handling.then(() => this.deliver(message)).finally(() => (this.backlogBytes -= message.length));
  }

  /** Returns whether the message may be deleted. */
  private async deliver(encoded: string): Promise<boolean> {
    if (this.lost.aborted) return false;
    let isWellFormed = false;
    try {
      const message: Message = JSON.parse(encoded);
      isWellFormed = [message.id, message.sender, message.topic].every((field) => typeof field === "string");
      if (!isWellFormed) throw new TypeError("discarding a malformed message");
      if (accepts(this.member, message.topic)) await this.onMessage?.(message);
      return true;
    } catch (error) {
      this.transport.warn(error);
      return !isWellFormed;
    }
  }

  private inbox(id: string): string {
    return `${this.group.prefix}inbox/${id}`;
  }

  private channel({ to, role }: SendOptions): string {
    const target = to !== undefined ? `member/${to}` : role !== undefined ? `role/${role}` : "all";
    // Unlike keys, channels are shared by all namespaces.
    return `${this.group.prefix}${this.transport.namespace}/${target}`;
  }
}
