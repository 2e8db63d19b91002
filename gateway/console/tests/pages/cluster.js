import assert from "node:assert/strict";
import { test } from "node:test";
import { startServer, waitFor } from "../harness.js";
import { act, audit, click, follow, open, page, region, row, see, seeNotification, waitForRoute } from "../session.js";

/** @typedef {Record<"id" | "role" | "health" | "http_address" | "client_address", string>} Member */

/**
 * Returns the two followers, then the leader. The demo prints its address once it has a leader, while other nodes may still be starting.
 * @param {Awaited<ReturnType<typeof startServer>>} cluster
 */
function readyMembers(cluster) {
  return waitFor("three ready nodes", async () => {
    /** @type {Member[]} */
    const members = JSON.parse(await cluster.call("REPLICASET", "STATUS")).members;
    members.sort((a, b) => a.role.localeCompare(b.role));
    assert.equal(members.map(({ health, role }) => `${health} ${role}`).join(", "), "alive follower, alive follower, alive leader");
    for (const { http_address } of members) assert.equal((await fetch(`http://${http_address}/readyz`)).status, 200);
    return members;
  });
}

test("cluster, backups and regions", async (context) => {
  await open("/cluster");
  await see("not part of a replica set");
  await audit("standalone");
  const cluster = await startServer("demo", "--nodes", "3", "--keys", "30", "--rate", "0");
  context.after(cluster.stop);
  await readyMembers(cluster);
  await open("/cluster", cluster);
  await page.getByText("Healthy", { exact: true }).waitFor();
  const target = await row("follower").locator("code").first().innerText();
  await act("Make leader", {}, row("follower"));
  await row("Transfer").getByText(target).waitFor();
  await audit("cluster");
  await open("/admin/backups", cluster);
  await see("No backups yet");
  await act("Back up now");
  await act("Verify");
  await seeNotification("The backup is intact");
  await audit("backups");

  await open("/regions", cluster);
  await see("No links or sinks");
  // The link leads back to this cluster, so it stays down.
  await cluster.call("REGION", "LINK", "east", JSON.parse(await cluster.call("REPLICASET", "STATUS")).members[0].peer_address);
  await cluster.call("REGION", "COUNTER", "hits:");
  await cluster.call("SINK", "CREATE", "archive", "<b>");
  await cluster.call("MSET", "<b>1", "x", "<b>2", "y");
  await see("this node is in region");
  await row("down").getByRole("cell", { name: "2", exact: true }).waitFor();
  await row("archive").getByText("<b>*").waitFor();
  await audit("regions");

  await cluster.call("CONNECTOR", "ADD", "shop");
  const report = { state: "failed", timeout_ms: 1000, rejected_rows: 77, error: "<i>the table is gone" };
  await cluster.call("CONNECTOR", "REPORT", "shop", JSON.stringify(report));
  await open("/connectors", cluster);
  await row("archive").getByText("down").waitFor();
  await row("failed").getByRole("cell", { name: "77", exact: true }).waitFor();
  await see("shop: <i>the table is gone");
  await audit("connectors");

  // Every member counts an expiry.
  await cluster.call("SET", "brief", "x", "PX", "1");
  await waitFor("every member to expire the key", async () => {
    for (const { http_address } of await readyMembers(cluster)) {
      assert.equal((await (await fetch(`http://${http_address}/v1/status`)).json()).traffic.expired, 1);
    }
  });
  await open("/", cluster);
  await region("Expirations").getByText("1 in total", { exact: true }).waitFor();
});

test("any node shows the whole replica set", async (context) => {
  const cluster = await startServer("demo", "--nodes", "3", "--keys", "300");
  context.after(cluster.stop);
  const [own, other, leader] = await readyMembers(cluster);
  await open("/", { ...cluster, origin: `http://${own.http_address}` });
  await see("Sum of 3 of 3 nodes");
  await row("(this node)").getByText("follower").waitFor();
  await row("leader")
    .locator(".number")
    .first()
    .getByText(/^[1-9]\d/)
    .waitFor();
  await page.locator(".legend", { hasText: /^[1-9]\d.*commands\/s/ }).waitFor();
  await region("Errors").getByText("3 of 3 nodes").waitFor();
  await region("Expirations").getByText("The leader").waitFor();
  await audit("overview-cluster");
  await follow(other.client_address);
  await page.locator(".facts", { hasText: "follower" }).waitFor();
  assert.equal(await page.getByLabel("Node", { exact: true }).inputValue(), other.id);
  await see(`These figures are of ${other.client_address} alone, a follower.`);
  await audit("overview-node");

  await open("/diagnostics/profiler", { ...cluster, origin: `http://${own.http_address}` });
  await page.getByLabel("Node", { exact: true }).selectOption(leader.id);
  await page.waitForURL(/node=/);
  await waitForRoute();
  await click("Start");
  await row("INCR").waitFor();
  await follow("Clients");
  await see("Disconnect");
  await audit("clients-node");
});

test("the partition map", async (context) => {
  const cluster = await startServer("demo", "--groups", "2", "--keys", "300");
  context.after(cluster.stop);
  await open("/data/tree?prefix=user", cluster);
  await row("user:").getByText("100 keys").waitFor();
  await act("Delete matches");
  await seeNotification("Deleted 100 keys");
  await open("/data?key=order:2041", cluster);
  await act("Edit", { Value: "{}" });
  await open("/sql/tables", cluster);
  await see("public.orders");
  await open("/", cluster);
  await see("Sum of 2 of 2 nodes");
  const counts = await page.locator(".facts div:has-text('Keys') dd, td:nth-child(6)").allInnerTexts();
  // The demo's load adds keys, so the total can have a thousands separator.
  const [total, ...parts] = counts.map((text) => text.replaceAll(",", ""));
  assert.equal(Number(total), Number(parts[0]) + Number(parts[1]));
  await region("Evictions").getByText("2 of 2 leaders").waitFor();
  await region("Memory")
    .getByText(/^Group (main|g1), the fullest$/)
    .waitFor();
  await audit("overview-groups");
  await open("/admin/namespaces", cluster);
  await see("These figures are of group main alone");
  await click("Delete");
  await see("in this group, and those in any other group");
  await open("/cluster", cluster);
  await page.getByRole("img", { name: "main owns 128 partitions, g1 owns 128 partitions" }).waitFor();
  await audit("partitions");
  await act("Drain", {}, row("g1"));
  await page.getByRole("img", { name: "main owns 256 partitions", exact: true }).waitFor({ timeout: 300_000 });
});
