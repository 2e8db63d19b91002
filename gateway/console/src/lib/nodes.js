// The nodes of a cluster, and the choice of one of them.

import { get } from "./api.js";
import { fill, h } from "./dom.js";
import { param } from "./router.js";
import { picker } from "./widgets.js";

/**
 * @typedef {Record<"id" | "client_address" | "http_address" | "role" | "health", string>
 *   & {group: string | null, is_self: boolean, is_selectable: boolean}} ClusterNode
 */

/** The query parameter that selects the current node. */
export const nodeScope = () => ({ node: param("node") || undefined });

/** Empty for a standalone server. @returns {Promise<ClusterNode[]>} */
export const listNodes = () => get("/v1/nodes");

/** Shown only in a cluster. @param {string} [all] The label of the default, if that is not this node. */
export function nodePicker(all) {
  const element = h("span");
  /** @param {ClusterNode} node */
  const option = ({ id, client_address, group, role, is_self }) => [
    is_self && !all ? "" : id,
    `${client_address} (${[group, role, is_self && "this node"].filter(Boolean).join(", ")})`,
  ];
  /** @param {ClusterNode[]} nodes */
  function show(nodes) {
    const options = nodes.filter((node) => node.is_selectable).map(option);
    // The default comes first, because an ID that is not listed selects the first option.
    if (nodes.length > 1) fill(element, picker("node", "Node", all ? [["", all], ...options] : options.sort(([a], [b]) => +!b - +!a)));
  }
  listNodes().then(show, () => {});
  return element;
}
