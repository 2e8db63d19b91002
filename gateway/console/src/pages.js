// The pages, in navigation order. Each module exports `page`; see `Page` in lib/router.js.

const modules = await Promise.all([
  import("./pages/overview.js"),
  import("./pages/cluster.js"),
  import("./pages/regions.js"),
  import("./pages/data.js"),
  import("./pages/search.js"),
  import("./pages/coordination.js"),
  import("./pages/machines.js"),
  import("./pages/jobs.js"),
  import("./pages/sql.js"),
  import("./pages/diagnostics.js"),
  import("./pages/admin.js"),
]);

export const pages = modules.map((module) => module.page);
