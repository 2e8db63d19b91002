package corewheel

import "context"

// Entry is a versioned key.
type Entry struct {
	Key, Value     Bytes
	CreateRevision int64 `json:"create_revision"`
	ModRevision    int64 `json:"mod_revision"`
	Version        int64
}

// Get fails with "not_found" for a missing key.
func (c *Client) Get(ctx context.Context, key string) (Entry, error) {
	return call[Entry](ctx, c, request{method: "GET", path: route("kv", key)})
}

// Put returns the new revision.
func (c *Client) Put(ctx context.Context, key string, value []byte) (int64, error) {
	return c.put(ctx, key, value, nil)
}

// PutIf fails with "unmet" unless the key is at modRevision; 0 requires a missing key.
func (c *Client) PutIf(ctx context.Context, key string, value []byte, modRevision int64) (int64, error) {
	return c.put(ctx, key, value, object{"if_revision": modRevision})
}

func (c *Client) put(ctx context.Context, key string, value []byte, query object) (int64, error) {
	reply, err := call[struct{ Revision int64 }](ctx, c, request{method: "PUT", path: route("kv", key), query: query, body: value})
	return reply.Revision, err
}

// Delete fails with "not_found" for a missing key.
func (c *Client) Delete(ctx context.Context, key string) error {
	return c.do(ctx, request{method: "DELETE", path: route("kv", key)})
}

// List returns all entries under a prefix, at one revision.
func (c *Client) List(ctx context.Context, prefix string) (entries []Entry, err error) {
	_, entries, err = c.list(ctx, prefix)
	return entries, err
}

func (c *Client) list(ctx context.Context, prefix string) (revision int64, entries []Entry, err error) {
	type page struct {
		Revision int64
		Entries  []Entry
		Cursor   string
	}
	query := object{"prefix": prefix, "limit": 1000}
	for query["cursor"] != "" {
		reply, err := call[page](ctx, c, request{method: "GET", path: route("kv"), query: query})
		if err != nil {
			return 0, nil, err
		}
		revision, entries, query["cursor"] = reply.Revision, append(entries, reply.Entries...), reply.Cursor
	}
	return revision, entries, nil
}
