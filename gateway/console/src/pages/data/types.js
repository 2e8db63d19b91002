// The commands that edit each data type.

/** @import { Datum } from "../../lib/text.js" */

/**
 * @typedef {object} DataType
 * @property {string[]} columns The cells of a row of `/v1/values`.
 * @property {string[]} inputs The arguments of `add`.
 * @property {(key: Datum, inputs: Datum[]) => Datum[]} add
 * @property {(key: Datum, row: Datum[], value: Datum) => Datum[]} [edit] Replaces the last cell. A null reply means that the row has changed.
 * @property {(key: Datum, row: Datum[]) => Datum[]} [remove]
 */

// An index may refer to another element by the time a change is confirmed, so these scripts check it first.
const LIST_SET = `if redis.call('LINDEX', KEYS[1], ARGV[1]) ~= ARGV[2] then return nil end
redis.call('LSET', KEYS[1], ARGV[1], ARGV[3])`;
const LIST_EDIT = `${LIST_SET} return 1`;
const LIST_REMOVE = `redis.call('LREM', KEYS[1], 1, ARGV[3]) -- fails before any change if LREM is not permitted
${LIST_SET} return redis.call('LREM', KEYS[1], 1, ARGV[3])`;

const JSON_EDIT = `if redis.call('JSON.GET', KEYS[1]) ~= ARGV[1] then return nil end
return redis.call('JSON.SET', KEYS[1], '$', ARGV[2])`;

/** What `TYPE` reports for a JSON document. */
export const JSON_TYPE = "ReJSON-RL";

/** @type {Record<string, DataType>} */
export const TYPES = {
  string: {
    columns: ["Value"],
    inputs: ["Value"],
    add: (key, [value]) => ["SET", key, value, "NX"],
    edit: (key, [old], value) => ["SET", key, value, "IFEQ", old, "KEEPTTL"],
  },
  hash: {
    columns: ["Field", "Value"],
    inputs: ["Field", "Value"],
    add: (key, pair) => ["HSETNX", key, ...pair],
    edit: (key, [field], value) => ["HSETEX", key, "KEEPTTL", "FIELDS", "1", field, value],
    remove: (key, [field]) => ["HDEL", key, field],
  },
  list: {
    columns: ["Index", "Value"],
    inputs: ["Value"],
    add: (key, [value]) => ["RPUSH", key, value],
    edit: (key, row, value) => ["EVAL", LIST_EDIT, "1", key, ...row, value],
    remove: (key, row) => ["EVAL", LIST_REMOVE, "1", key, ...row, crypto.getRandomValues(new Uint32Array(4)).join()],
  },
  set: {
    columns: ["Member"],
    inputs: ["Member"],
    add: (key, [member]) => ["SADD", key, member],
    remove: (key, [member]) => ["SREM", key, member],
  },
  zset: {
    columns: ["Member", "Score"],
    inputs: ["Member", "Score"],
    add: (key, [member, score]) => ["ZADD", key, "NX", score, member],
    edit: (key, [member], score) => ["ZADD", key, score, member],
    remove: (key, [member]) => ["ZREM", key, member],
  },
  stream: {
    columns: ["ID", "Fields"],
    inputs: ["Field", "Value"],
    add: (key, pair) => ["XADD", key, "*", ...pair],
    remove: (key, [id]) => ["XDEL", key, id],
  },
  [JSON_TYPE]: {
    columns: ["Value"],
    inputs: ["Value"],
    add: (key, [value]) => ["JSON.SET", key, "$", value, "NX"],
    edit: (key, [old], value) => ["EVAL", JSON_EDIT, "1", key, old, value],
  },
};
