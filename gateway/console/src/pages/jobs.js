// Jobs: the list of queues, and one queue's jobs and cron schedules.

import { get, segment } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, count, dateTime } from "../lib/format.js";
import { dangerButton, prompt } from "../lib/forms.js";
import { panel } from "../lib/panel.js";
import { guard } from "../lib/permissions.js";
import { navigate, param, scope, selector, url } from "../lib/router.js";
import { display, escape } from "../lib/text.js";
import { badge, block, button, card, code, empty, facts, muted, pager, picker, placeholder, search, split, table } from "../lib/widgets.js";
import { STATES, call } from "./jobs/api.js";
import { addJob, addSchedule } from "./jobs/dialogs.js";

/** @import { Job, Schedule, State, Stats } from "./jobs/api.js" */

const everyMs = 2000;
const PAGE_SIZE = 15;
const TONES = /** @type {const} */ ({ ready: "", delayed: "warn", active: "info", completed: "good", dead: "bad", cancelled: "" });

/** @type {import("../lib/router.js").Page} */
export const page = {
  isNamespaced: true,
  tabs: [{ id: "queues", title: "Jobs", render }],
};

const selectedState = () => param("state") ?? "ready";
/** @param {string} word */
const capitalize = (word) => word[0].toUpperCase() + word.slice(1);

function render() {
  const queue = param("queue");
  const actions = [
    guard(
      button("New schedule", addSchedule, "small"),
      queue ? ["JOB.SCHEDULE", queue, "name", "cron", ""] : "JOB.SCHEDULE queue name cron payload",
    ),
    guard(button("New job", addJob, "small primary"), queue ? ["JOB.ADD", queue, ""] : "JOB.ADD queue payload"),
  ];
  if (!queue) {
    const list = panel(() => get("/v1/queues", scope()), queueList, { everyMs, follows: ["cursor"] });
    return card("Queues", [search("queue", "Queue name"), list], actions);
  }
  const drop = guard(
    dangerButton("Delete queue", ["Delete ", code(escape(queue)), " with all its jobs and schedules?"], async () => {
      await call("DELETE", "", { queue });
      location.assign(url("/jobs"));
    }),
    ["JOB.DROP", queue],
  );
  const stats = panel(() => call("GET"), queueFacts, { everyMs });
  const loadSchedules = () => call("GET", "/schedules", { query: { cursor: param("schedules"), limit: PAGE_SIZE } });
  return [
    h("nav", { "aria-label": "Breadcrumb" }, h("a", { href: url("/jobs") }, "All queues"), muted(" / ", escape(queue))),
    card(code(escape(queue)), stats, drop, actions),
    split(
      jobsCard(queue),
      panel(loadJob, (job) => jobDetails(queue, job), { everyMs, follows: ["job"] }),
    ),
    card(
      "Schedules",
      panel(loadSchedules, (page) => scheduleList(queue, page), { everyMs, follows: ["schedules"] }),
    ),
  ];
}

/** @param {Stats} stats @param {State} state */
function stateLink(stats, state) {
  const href = url("/jobs", { queue: stats.queue, state: state === "ready" ? null : state });
  return stats[state] ? h("a", { href, "aria-label": `${count(stats[state])} ${state}` }, count(stats[state])) : muted("0");
}

/** @param {{queues: Stats[]}} list */
function queueList({ queues }) {
  const start = Number(param("cursor")) || 0;
  return [
    table(
      queues.slice(start, start + PAGE_SIZE),
      {
        Queue: ({ queue }) => h("a", { href: url("/jobs", { queue }) }, code(escape(queue))),
        ...Object.fromEntries(STATES.map((state) => [`#${capitalize(state)}`, (/** @type {Stats} */ stats) => stateLink(stats, state)])),
        "#Schedules": (stats) => count(stats.schedules),
        "#Memory": (stats) => bytes(stats.bytes),
      },
      empty("No queues", "The first job or schedule creates its queue."),
    ),
    pager("cursor", start + PAGE_SIZE < queues.length ? start + PAGE_SIZE : null),
  ];
}

/** @param {Stats} stats */
function queueFacts(stats) {
  return facts({ ...Object.fromEntries(STATES.map((state) => [capitalize(state), stateLink(stats, state)])), Memory: bytes(stats.bytes) });
}

/** @param {string} queue */
function jobsCard(queue) {
  const load = () => call("GET", "/jobs", { query: { state: selectedState(), cursor: param("cursor"), limit: PAGE_SIZE } });
  const states = STATES.map((state) => [state === "ready" ? "" : state, capitalize(state)]);
  return card(
    "Jobs",
    [search("job", "Job ID"), panel(load, jobList, { everyMs, follows: ["state", "cursor"] })],
    picker("state", "State", states),
    guard(
      button("Purge", () => purge(queue, selectedState()), "small danger"),
      ["JOB.PURGE", queue, "dead"],
    ),
  );
}

/** @param {string} queue @param {string} state */
function purge(queue, state) {
  const query = { ...scope(), state };
  prompt("Purge?", {
    action: "Purge",
    intro: [`Delete all ${state} jobs of `, code(escape(queue)), "?"],
    isDestructive: true,
    async submit() {
      // The initial count ends the loop even if jobs keep arriving.
      let left = (await call("GET", "", { queue }))[state];
      while (left > 0) left -= (await call("DELETE", "/jobs", { queue, query })).deleted || left;
      navigate({ job: null, cursor: null });
    },
  });
}

/** @param {{jobs: Job[], cursor: string | null}} page */
function jobList({ jobs, cursor }) {
  return [
    table(
      jobs,
      {
        ID: ({ id }) => selector("job", String(id), `#${id}`),
        Payload: ({ payload }) => code(escape(payload), 18),
        "#Due": ({ run_at }) => muted(dateTime(run_at)),
      },
      empty(`No ${selectedState()} jobs`),
    ),
    pager("cursor", cursor),
  ];
}

async function loadJob() {
  const id = param("job");
  return id ? call("GET", `/jobs/${segment(id)}`) : null;
}

/** @param {string} queue @param {Job | null} job */
function jobDetails(queue, job) {
  if (!job) return placeholder("No job selected", "Select a job to see its payload, result and last error.");
  const { id, state } = job;
  /** @param {string} action */
  const post = (action) => () => call("POST", `/jobs/${id}/${action}`, { queue });
  const retry = () => prompt("Run now?", { action: "Run now", intro: `Make job ${id} ready for a worker?`, submit: post("retry") });
  const texts = Object.entries({ Payload: job.payload, Result: job.result, "Last error": job.error });
  return card(
    [`Job ${id} `, badge(state, TONES[state])],
    [
      facts({
        Attempts: `${job.attempt} of ${job.max_attempts}`,
        Priority: String(job.priority),
        Created: dateTime(job.created_at),
        Due: dateTime(job.run_at),
        Updated: dateTime(job.updated_at),
        "Lease expires": job.lease_expires_at ? dateTime(job.lease_expires_at) : undefined,
        "Deduplication key": job.key ? code(escape(job.key)) : undefined,
        Schedule: job.schedule ? code(escape(job.schedule)) : undefined,
      }),
      texts.map(([title, text]) => text !== null && [h("div", { class: "card-head" }, muted(title)), block(display(text))]),
    ],
    ["delayed", "dead", "cancelled"].includes(state) && guard(button("Run now", retry, "small"), ["JOB.RETRY", queue, "1"]),
    ["delayed", "ready", "active"].includes(state) &&
      guard(dangerButton("Cancel job", `Cancel job ${id}?`, post("cancel")), ["JOB.CANCEL", queue, "1"]),
    guard(
      dangerButton("Delete job", `Delete job ${id}?`, () => call("DELETE", `/jobs/${id}`, { queue }).then(() => navigate({ job: null }))),
      ["JOB.DEL", queue, "1"],
    ),
  );
}

/** @param {string} queue @param {{schedules: Schedule[], cursor: string | null}} page */
function scheduleList(queue, { schedules, cursor }) {
  return [
    table(
      schedules,
      {
        Name: ({ name }) => code(escape(name)),
        Cron: ({ cron }) => code(cron),
        "Time zone": ({ time_zone }) => time_zone,
        Payload: ({ payload }) => code(escape(payload), 40),
        "Missed runs": ({ missed }) => missed,
        "Next run": ({ next_run_at }) => dateTime(next_run_at),
        Actions: ({ name }) =>
          guard(
            dangerButton("Delete", ["Delete the schedule ", code(escape(name)), "?"], () =>
              call("DELETE", `/schedules/${segment(name)}`, { queue }),
            ),
            ["JOB.UNSCHEDULE", queue, "name"],
          ),
      },
      empty("No schedules"),
    ),
    pager("schedules", cursor),
  ];
}
