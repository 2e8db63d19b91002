// Dialogs that add a job or a cron schedule.

import { segment } from "../../lib/api.js";
import { dataFields, prompt } from "../../lib/forms.js";
import { navigate, param } from "../../lib/router.js";
import { call } from "./api.js";

const payload = dataFields([{ label: "Payload", rows: 3 }]);
const queueField = () => ({ name: "queue", label: "Queue", value: param("queue"), required: true });
const POLICY_FIELDS = [
  { name: "priority", label: "Priority", type: "number", value: "0", hint: "Higher runs first." },
  { name: "attempts", label: "Attempts", type: "number", value: "5", min: 1, required: true },
];

/** @param {Record<string, string>} values */
const template = (values) => ({
  payload: payload.read(values)[0],
  priority: Number(values.priority),
  max_attempts: Number(values.attempts),
});

export function addJob() {
  prompt("New job", {
    action: "Add",
    fields: [
      queueField(),
      ...payload.fields,
      { name: "delay", label: "Delay in seconds", type: "number", min: 0 },
      { name: "key", label: "Deduplication key", hint: "If a job has this key, it is shown and nothing is added." },
      ...POLICY_FIELDS,
    ],
    async submit(values) {
      const json = { ...template(values), delay_ms: Number(values.delay) * 1000, key: values.key || null };
      const { id } = await call("POST", "/jobs", { queue: values.queue, json });
      navigate({ queue: values.queue, job: id, state: json.delay_ms ? "delayed" : null, cursor: null });
    },
  });
}

export function addSchedule() {
  prompt("New schedule", {
    action: "Save",
    done: "Schedule saved",
    fields: [
      queueField(),
      { name: "name", label: "Name", required: true, hint: "Replaces a schedule with the same name." },
      { name: "cron", label: "Cron expression", required: true, hint: "minute hour day month weekday, such as 0 6 * * MON-FRI" },
      { name: "zone", label: "Time zone", required: true, value: Intl.DateTimeFormat().resolvedOptions().timeZone },
      { name: "missed", label: "Missed runs to enqueue", options: ["all", "latest"] },
      ...payload.fields,
      ...POLICY_FIELDS,
    ],
    async submit(values) {
      const json = { ...template(values), cron: values.cron, time_zone: values.zone, missed: values.missed };
      await call("PUT", `/schedules/${segment(values.name)}`, { queue: values.queue, json });
      if (values.queue !== param("queue")) navigate({ queue: values.queue, job: null, cursor: null });
    },
  });
}
