import { test } from "node:test";
import { audit, click, open, page, row, see } from "../session.js";

test("sql", async () => {
  await open("/sql");
  await see("No tables");
  const editor = page.getByLabel("Statements");
  await editor.fill(`CREATE TABLE "<i>""notes" (id serial, body text); INSERT INTO "<i>""notes" (body) VALUES ('<b>text</b>'), (NULL)`);
  await editor.press("Control+Enter");
  await see("INSERT 0 2");
  await click("Browse");
  await row("<b>text</b>").waitFor();
  await audit("sql");
  await editor.fill("SELECT 1 / 0");
  await click("Run");
  await see("division by zero");
});
