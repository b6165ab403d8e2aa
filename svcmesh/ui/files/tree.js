// Bulk KV operations: export, import, recursive delete, and undoing a delete.

import { get, json, path, put, remove } from "./api.js";
import { isRaw } from "./names.js";
import { count } from "./parts.js";

/** Limits per transaction. An agent accepts 128 operations and half a megabyte. */
const BATCH_KEYS_MAX = 64;
const BATCH_CHARS_MAX = 300000;

/** Decode a base64 value into bytes. The value of an empty key is null. */
export const bytesOf = (value) => Uint8Array.from(atob(value ?? ""), (letter) => letter.charCodeAt(0));

/** Download `content` as a file. */
export function download(name, content) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([content]));
  link.download = name;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60000);
}

/** Return the keys under a prefix in the `kv export` format, and whether ACLs have omitted any. */
export async function exported({ params, isReadOnly }, prefix) {
  const { value: found, isFiltered } = await read({ ...params, stale: isReadOnly }, prefix);
  const entries = found.map((one) => ({ key: one.Key, flags: one.Flags, value: one.Value ?? "" }));
  return { entries, isFiltered };
}

function read(params, prefix) {
  const emptyIfMissing = (error) => {
    if (error.status !== 404) throw error;
    return { value: [] };
  };
  return get(path`/v1/kv/${prefix}`, { ...params, recurse: true, exact: true }).catch(emptyIfMissing);
}

/** Write exported keys in batches. With `isNew`, skip existing keys. Return the skipped entries. */
export async function write({ params }, entries, isNew = false) {
  const left = [];
  let batch = [];
  let chars = 0;
  let done = 0;
  const send = async () => {
    try {
      left.push(...(await writeBatch(params, batch, isNew)));
    } catch (error) {
      throw done ? new Error(`${error.message}. Already written: ${count(done, "key")}.`) : error;
    }
    done += batch.length;
    [batch, chars] = [[], 0];
  };
  for (const one of entries) {
    const length = one.value?.length ?? 0;
    // Large values and non-UTF-8 keys cannot go in a JSON transaction.
    if (length > BATCH_CHARS_MAX || isRaw(one.key)) {
      const how = { ...params, flags: one.flags, cas: isNew ? 0 : undefined };
      if (!(await put(path`/v1/kv/${one.key}`, how, bytesOf(one.value)))) left.push(one);
      continue;
    }
    if (batch.length === BATCH_KEYS_MAX || chars + length > BATCH_CHARS_MAX) await send();
    batch.push(one);
    chars += length;
  }
  if (batch.length) await send();
  return left;
}

async function writeBatch(params, batch, isNew) {
  const verb = isNew ? "cas" : "set";
  const operations = batch.map(({ key, flags, value }) => ({
    KV: { Verb: verb, Key: key, Value: value ?? "", Flags: flags ?? 0, Index: 0 },
  }));
  try {
    await put("/v1/txn", params, operations);
    return [];
  } catch (error) {
    if (error.status !== 409) throw error;
    const problems = json.read(error.message).Errors;
    const [first] = problems;
    // Fail if permission is denied. Otherwise skip the keys that already exist.
    if (!isNew || first.What.includes("denied"))
      throw new Error(`${batch[first.OpIndex].key}: ${first.What}`);
    const selected = new Set(problems.map((one) => one.OpIndex));
    const left = batch.filter((_, place) => selected.has(place));
    const rest = batch.filter((_, place) => !selected.has(place));
    return [...left, ...(rest.length ? await writeBatch(params, rest, isNew) : [])];
  }
}

/** Delete all keys under a prefix, and return the deleted entries. */
export async function removeTree({ params }, prefix) {
  const all = { ...params, recurse: true, exact: true };
  const { value: found, index } = await get(path`/v1/kv/${prefix}`, all);
  await remove(path`/v1/kv/${prefix}`, { ...params, recurse: true });
  // Include keys that were written between the read and the delete.
  const since = { ...all, changes: true, index, wait: "1ms" };
  const { value: later } = await get(path`/v1/kv/${prefix}`, since).catch(() => ({ value: [] }));
  const last = new Map(found.map((one) => [one.Key, one]));
  for (const one of later) if (!one.Deleted) last.set(one.Key, one);
  return [...last.values()];
}

/**
 * Restore deleted entries, and return a message that describes the result.
 *
 * Values and flags are restored, but not locks. A key that has been written since keeps its new value.
 */
export async function restoreEntries(context, entries) {
  const selected = entries.map((one) => ({ key: one.Key, flags: one.Flags, value: one.Value ?? "" }));
  const left = await write(context, selected, true);
  const locked = entries.filter((one) => one.Session).length;
  return [
    `${count(entries.length - left.length, "key")} restored.`,
    left.length ? ` ${count(left.length, "key")} skipped: written again since.` : "",
    locked ? ` ${count(locked, "lock")} cannot be restored and must be acquired again.` : "",
  ].join("");
}
