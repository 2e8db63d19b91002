// The groups of a sharded cluster, the members of the replica set and its election history.

import { ApiError, get, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, count, dateTime, duration } from "../lib/format.js";
import { prompt } from "../lib/forms.js";
import { healthBadge, problemList } from "../lib/health.js";
import { panel } from "../lib/panel.js";
import { guard } from "../lib/permissions.js";
import { badge, button, card, code, empty, facts, muted, table } from "../lib/widgets.js";
import { groupsPanel } from "./cluster/groups.js";

/**
 * @typedef {Record<"id" | "role" | "health" | "client_address" | "peer_address", string>
 *   & {applied_index: number, lag_entries: number, silent_ms: number, error: string | null, witness?: boolean,
 *   copy?: {state: string, lag_bytes: number | null} | null}} Member
 * @typedef {{id: string, cluster_name: string, leader: string | null, term: number, commit_index: number, log_bytes: number,
 *   replication?: string, members: Member[]}} Cluster
 * @typedef {{term: number, leader: string, peer_address: string, time_ms: number, transferred: boolean}} Election
 */

/** @type {Record<string, (member: Member) => string | HTMLElement>} */
const LOG_COLUMNS = {
  "#Applied index": (member) => count(member.applied_index),
  "#Lag (entries)": (member) => (member.role === "leader" ? muted("–") : count(member.lag_entries)),
};

/**
 * For an asynchronous group, whose log holds no data. Only the leader knows the lag.
 * @type {Record<string, (member: Member) => string | HTMLElement>}
 */
const COPY_COLUMNS = {
  Copy: ({ copy }) => (copy ? badge(copy.state, copy.state === "whole" ? "good" : "bad") : muted("–")),
  "#Lag": ({ role, copy }) => (role !== "leader" && typeof copy?.lag_bytes === "number" ? bytes(copy.lag_bytes) : muted("–")),
};

/** @type {import("../lib/router.js").Page} */
export const page = {
  tabs: [{ id: "members", title: "Cluster", render: () => panel(isReplicaSet, content) }],
};

function isReplicaSet() {
  return get("/leaderz").then(
    () => true,
    (error) => !(error instanceof ApiError && error.status === 404),
  );
}

/** @param {boolean} isReplicated */
function content(isReplicated) {
  if (!isReplicated) return panel(() => get("/v1/status"), standalone);
  return [
    // The status needs every core to answer, so the list of members does not wait for it.
    panel(() => get("/v1/status"), healthSummary, { everyMs: 2000 }),
    groupsPanel(),
    panel(() => Promise.all([get("/v1/cluster"), get("/v1/cluster/history")]), replicaSet, { everyMs: 2000 }),
  ];
}

/** @param {{problems: import("../lib/health.js").Problem[]}} status */
function healthSummary({ problems }) {
  return [problemList(problems), h("div", { class: "card" }, facts({ Status: healthBadge(problems) }))];
}

/** @param {{cores: unknown[], keys: number, replicas: number}} status */
function standalone({ cores, keys, replicas }) {
  return card("This node", [
    facts({
      Address: location.host,
      Mode: badge("standalone", "info"),
      Cores: cores.length,
      Keys: count(keys),
      "Redis replicas": replicas,
    }),
    empty(
      "This server is not part of a replica set",
      "For automatic failover, start three nodes with ",
      code("--peers"),
      ". To try it, run ",
      code("corewheel demo --nodes 3"),
      ".",
    ),
  ]);
}

/** @param {[Cluster, Election[]]} data */
function replicaSet([cluster, elections]) {
  const { members } = cluster;
  const alive = members.filter(({ health }) => health === "alive").length;
  /** @param {string | null} id */
  const address = (id) => members.find((member) => member.id === id)?.client_address;
  return [
    h(
      "div",
      { class: "card" },
      facts({
        Name: cluster.cluster_name,
        Leader: address(cluster.leader) ?? "–",
        Reachable: `${alive} of ${members.length}`,
        Term: count(cluster.term),
        "Commit index": count(cluster.commit_index),
        "Log size": bytes(cluster.log_bytes),
      }),
    ),
    card(
      "Nodes",
      table(
        members,
        {
          Node: (member) => [
            code(member.client_address),
            member.id === cluster.id && muted(" (this node)"),
            h("p", {}, muted(code(member.id))),
          ],
          Role: ({ role, witness }) => badge(witness ? "witness" : role, role === "leader" ? "info" : ""),
          Health: ({ health, silent_ms, error }) =>
            health === "alive"
              ? badge(health, "good")
              : [badge(health, "bad"), muted(` silent for ${duration(silent_ms)}`), h("p", {}, muted(error))],
          "Peer address": (member) => code(member.peer_address),
          ...(cluster.replication === "async" ? COPY_COLUMNS : LOG_COLUMNS),
          Actions: (member) =>
            member.role === "follower" &&
            !member.witness &&
            member.health === "alive" &&
            guard(
              button("Make leader", () => transfer(member), "small"),
              "REPLICASET TRANSFER-LEADER",
            ),
        },
        empty("This node has not joined yet"),
      ),
    ),
    card(
      "Election history",
      table(
        elections.toReversed(),
        {
          Term: ({ term }) => term,
          Leader: ({ leader, peer_address }) => code(address(leader) ?? peer_address),
          Cause: ({ transferred }) => (transferred ? "Transfer" : "Election"),
          Time: ({ time_ms }) => dateTime(time_ms),
        },
        empty("No elections yet"),
      ),
    ),
  ];
}

/** @param {Member} member */
function transfer(member) {
  prompt("Transfer leadership?", {
    intro: [code(member.client_address), " becomes the leader. Writes pause briefly, and clients of the current leader must reconnect."],
    action: "Transfer",
    done: "Leadership transferred",
    submit: () => send("POST", "/v1/cluster/transfer-leader", { json: { member: member.id } }),
  });
}
