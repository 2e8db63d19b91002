package corewheel

import (
	"context"
	"time"
)

// Change is a "put" or a "delete". A deletion's entry has only its key and ModRevision.
type Change struct {
	Type  string
	Entry Entry
}

// Watcher returns each change to a prefix once, across failovers. It is not safe for concurrent use; cancel its context to interrupt Next.
type Watcher struct {
	client     *Client
	ctx        context.Context
	cancel     context.CancelFunc
	prefix     string
	next       int64 // the first revision that has not been returned
	stream     *eventStream
	generation uint64 // of the stream's node
}

// Watch starts at revision from, or at this call if from is 0. The watch ends with ctx or Close.
func (c *Client) Watch(ctx context.Context, prefix string, from int64) (*Watcher, error) {
	w := &Watcher{client: c, prefix: prefix, next: from}
	w.ctx, w.cancel = context.WithCancel(ctx)
	if err := w.connect(); err != nil {
		w.Close()
		return nil, err
	}
	return w, nil
}

// Next waits for the changes of one revision, through an outage of any length. It fails with "compacted" if the history is gone, and
// with the context's error once the watch has ended.
func (w *Watcher) Next() ([]Change, error) {
	for w.ctx.Err() == nil {
		if w.stream == nil {
			if err := w.connect(); err != nil && !isOutage(err) {
				return nil, err
			}
			continue
		}
		changes, err := w.read()
		if isOutage(err) {
			if sleep(w.ctx, 100*time.Millisecond) {
				w.client.order.failed(w.generation)
			}
		} else if err != nil || len(changes) > 0 {
			return changes, err
		}
	}
	return nil, w.ctx.Err()
}

// Close ends the watch and releases its connection.
func (w *Watcher) Close() { w.cancel() }

// connect also reads the first event, which gives the revision that the stream starts after.
func (w *Watcher) connect() error {
	r := request{method: "GET", path: route("watch"), query: object{"prefix": w.prefix, "from": w.next}}
	return w.client.retry(w.ctx, r, func(base string, generation uint64) (err error) {
		if w.stream, err = w.client.openStream(w.ctx, base, r); err == nil {
			w.generation = generation
			_, err = w.read()
		}
		return err
	})
}

// read returns no changes for a progress event. After an error, the stream is gone.
func (w *Watcher) read() ([]Change, error) {
	var event struct {
		Revision int64
		Events   []Change
	}
	if err := w.stream.next(&event); err != nil {
		w.stream.close()
		w.stream = nil
		return nil, err
	}
	w.next = max(w.next, event.Revision+1)
	return event.Events, nil
}

// Mirror calls update with the entries under a prefix, now and after each revision, until update fails or ctx ends. The map is updated
// in place. It is loaded again after a compaction.
func (c *Client) Mirror(ctx context.Context, prefix string, update func(map[string]Entry) error) error {
	var entries map[string]Entry
	var watcher *Watcher
	for {
		var changes []Change
		var err error
		if watcher == nil {
			entries, watcher, err = c.load(ctx, prefix)
		} else if changes, err = watcher.Next(); err != nil {
			watcher.Close()
			watcher = nil
		}
		if Code(err) == "compacted" || isOutage(err) && ctx.Err() == nil {
			continue
		} else if err != nil {
			return err
		}
		for _, change := range changes {
			if change.Type == "put" {
				entries[string(change.Entry.Key)] = change.Entry
			} else {
				delete(entries, string(change.Entry.Key))
			}
		}
		if err := update(entries); err != nil {
			watcher.Close()
			return err
		}
	}
}

func (c *Client) load(ctx context.Context, prefix string) (map[string]Entry, *Watcher, error) {
	revision, list, err := c.list(ctx, prefix)
	if err != nil {
		return nil, nil, err
	}
	entries := make(map[string]Entry, len(list))
	for _, entry := range list {
		entries[string(entry.Key)] = entry
	}
	watcher, err := c.Watch(ctx, prefix, revision+1)
	return entries, watcher, err
}
