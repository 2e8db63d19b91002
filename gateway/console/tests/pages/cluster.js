import { test } from "node:test";
import { startServer } from "../harness.js";
import { act, audit, open, page, row, see } from "../session.js";

test("cluster, backups and regions", async (context) => {
  await open("/cluster");
  await see("not part of a replica set");
  await audit("standalone");
  const cluster = await startServer("demo", "--nodes", "3", "--keys", "30", "--rate", "0");
  context.after(cluster.stop);
  await open("/cluster", cluster);
  await see("Healthy");
  const target = await row("follower").locator("code").first().innerText();
  await act("Make leader", {}, row("follower"));
  await row("Transfer").getByText(target).waitFor();
  await audit("cluster");
  await open("/admin/backups", cluster);
  await act("Back up now");
  await act("Verify");
  await see("The backup is intact");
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
});

test("the partition map", async (context) => {
  const cluster = await startServer("demo", "--groups", "2", "--keys", "300");
  context.after(cluster.stop);
  await open("/cluster", cluster);
  await page.getByRole("img", { name: "main owns 128 partitions, g1 owns 128 partitions" }).waitFor();
  await audit("partitions");
  await act("Drain", {}, row("g1"));
  await page.getByRole("img", { name: "main owns 256 partitions", exact: true }).waitFor({ timeout: 120_000 });
});
