import assert from "node:assert/strict";
import { test } from "node:test";
import { act, audit, click, demo, dialog, enter, follow, open, page, row, see, submit } from "../session.js";

/** @param {string} query */
async function sql(query) {
  const options = { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify({ query }) };
  return (await fetch(`${demo.origin}/v1/sql`, options)).json();
}

test("sql: the editor", async () => {
  await open("/sql");
  await see("public.customers");
  const editor = page.getByLabel("Statements");
  await editor.fill(`CREATE TABLE "<i>""notes" (id serial, body text); INSERT INTO "<i>""notes" (body) VALUES ('<b>text</b>'), (NULL)`);
  await editor.press("Control+Enter");
  await see("INSERT 0 2");
  await click("Browse", row("notes"));
  await row("<b>text</b>").waitFor();
  await audit("sql");
  await editor.fill("SELECT 1 / 0");
  await click("Run");
  await see("division by zero");

  await editor.fill("DELETE FROM orders WHERE id = 1; DROP TABLE orders");
  await click("Explain");
  await see("exactly one statement");
  await editor.fill("SELECT name, total FROM orders JOIN customers c ON c.id = customer_id WHERE orders.id = 5");
  await click("Explain");
  await see("orders_pkey");
  assert.equal(await page.getByText("division by zero").count(), 0);
  await audit("plan");

  await editor.fill(`SELECT 1; DROP TABLE "<i>""notes"`);
  await click("Run");
  await dialog.getByText("DROP TABLE").waitFor();
  await audit("sql-confirm");
  await click("Cancel");
  assert.equal((await sql(`TABLE "<i>""notes"`)).results[0].rows.length, 2);
  await act("Run");
  await row("notes").waitFor({ state: "detached" });
});

test("sql: tables", async () => {
  await open("/sql/tables");
  await follow("public.orders");
  await row("numeric(10,2)").getByText("total").waitFor();
  await row("orders_placed_idx").getByText("(placed)").waitFor();
  await see("FOREIGN KEY (customer_id)");
  await audit("tables");
  await enter("Name", "\\'");
  await see("No tables");
  await enter("Name", "REV");
  await follow("public.revenue");
  await page.locator("pre", { hasText: "GROUP BY" }).waitFor();
});

test("sql: sessions and locks", async () => {
  await open("/sql/sessions");
  await see("No sessions");
  await page.getByLabel("Console sessions").selectOption("shown");
  await row("corewheel_console").getByText("console", { exact: true }).waitFor();
  await page.getByLabel("Console sessions").selectOption("");
  for (const action of ["Cancel query", "Disconnect"]) {
    const running = sql("UPDATE orders SET status = 'held' WHERE id = 1; SELECT pg_sleep(600)");
    while (!(await sql("SELECT 1 FROM pg_locks")).results[0].rows.length) await page.waitForTimeout(50);
    await click("Refresh");
    await row("RowExclusiveLock").getByText("orders").waitFor();
    await audit("sessions");
    await act(action, {}, row("pg_sleep"));
    assert.match((await running).code, /^57/);
    await see("No locks");
  }
});

test("sql: statement statistics, plans and index advice", async () => {
  await open("/sql/statements");
  await row("WHERE customer_id = $1").waitFor();
  assert.equal(await page.getByText("pg_stat_activity").count(), 0, "the console's own queries are hidden");
  await audit("statements");
  await act("Create index", {}, row("(customer_id)"));
  await see("None. An index is proposed");
  await click("Plan", row("WHERE customer_id = $1"));
  await submit({ $1: "7" });
  await dialog.getByText("orders_customer_id_idx").waitFor();
  await click("Close");
  await act("Reset");
  await row("WHERE customer_id = $1").waitFor({ state: "detached" });
  await sql("DROP EXTENSION pg_stat_statements");
  await click("Refresh");
  await act("Enable");
  await page.getByLabel("Order").waitFor();
});
