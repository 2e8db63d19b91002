// The pages, in navigation order. `pages/ID.js` exports each one's `page`; see `Page` in lib/router.js.

/** @import { Page } from "./lib/router.js" */

/** An icon is SVG path data on a 24 by 24 grid. */
export const pages = [
  { id: "overview", title: "Overview", icon: "M3 12h4l3-8 4 16 3-8h4" },
  { id: "cluster", title: "Cluster", icon: "M9 3h6v6H9zM3 15h6v6H3zM15 15h6v6h-6zM12 9v3M6 15v-3h12v3" },
  { id: "regions", title: "Regions", icon: "M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0M3 12h18M12 3c5 5 5 13 0 18M12 3c-5 5-5 13 0 18" },
  { id: "connectors", title: "Connectors", icon: "M9 3v5M15 3v5M6 8h12v4a6 6 0 0 1-12 0zM12 18v3" },
  { id: "data", title: "Data", icon: "M4 6a8 3 0 0 0 16 0A8 3 0 0 0 4 6v12a8 3 0 0 0 16 0V6M4 12a8 3 0 0 0 16 0" },
  { id: "search", title: "Search", icon: "M4 5h16l-6 7.5V20l-4-2v-5.5z" },
  { id: "coordination", title: "Coordination", icon: "M5 11h14v10H5zM8 11V7a4 4 0 0 1 8 0v4M12 15v2" },
  {
    id: "machines",
    title: "State machines",
    icon: "M3 6a3 3 0 1 0 6 0 3 3 0 1 0-6 0M15 18a3 3 0 1 0 6 0 3 3 0 1 0-6 0M9 6h5a4 4 0 0 1 4 4v5M15 18h-5a4 4 0 0 1-4-4V9",
  },
  { id: "jobs", title: "Jobs", icon: "M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0M12 7v5l3 3" },
  { id: "sql", title: "SQL", icon: "M4 5h16v14H4zM4 10h16M4 14.5h16M10 10v9" },
  { id: "diagnostics", title: "Diagnostics", icon: "M3 10a7 7 0 1 0 14 0 7 7 0 1 0-14 0M15 15l6 6" },
  { id: "admin", title: "Administration", icon: "M3 6h18M3 12h18M3 18h18M8 4v4M16 10v4M10 16v4" },
];

/** @type {Map<string, Page>} */
export const loadedPages = new Map();

/** @param {string} id One of `pages`. */
export async function loadPage(id) {
  loadedPages.set(id, (await import(`./pages/${id}.js`)).page);
}
