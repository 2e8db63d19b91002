package corewheel

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"strconv"
	"time"
	"unicode/utf8"
)

// The gateway gives a command 10 seconds, which includes its search for a leader.
const fillPollMax = time.Second

// The errors that cost only the caching of a value.
var tolerated = []string{"unavailable", "unknown", "limit", "oom"}

// CacheOptions controls GetOrCompute. Only TTL is required.
type CacheOptions struct {
	TTL   time.Duration // how long the value is fresh
	Tags  []string      // at most 256
	Stale time.Duration // for this long after the TTL, one caller refills the key and the others get the old value
	Lease time.Duration // the result of a longer computation is not stored; default 30 s
	Wait  time.Duration // limits the wait for another caller's computation; default 10 s, and none if negative
}

// lookup is a reply to CACHE.GET. The fields are nil if they are absent.
type lookup struct{ value, lease *Bytes }

// GetOrCompute returns a cached value, which is an ordinary Redis string and not a versioned key.
// If it is missing, one caller runs compute and stores the result, while the others wait.
//
// A result is not stored if its key or tags were invalidated meanwhile. After the wait, or if the server is unavailable or full,
// the caller computes the value without storing it. If compute fails or panics, a waiting caller takes over.
func (c *Client) GetOrCompute(ctx context.Context, key string, options CacheOptions, compute func() ([]byte, error)) ([]byte, error) {
	found, err := c.lookUp(ctx, key, options)
	if err = tolerate(ctx, err); err != nil {
		return nil, err
	}
	if found.lease != nil {
		return c.fill(ctx, key, *found.lease, options, compute)
	}
	if found.value != nil {
		return *found.value, nil
	}
	return compute()
}

// Invalidate deletes the cached values that have any of the tags, and returns their number.
func (c *Client) Invalidate(ctx context.Context, tags ...string) (int64, error) {
	return c.MarkStale(ctx, 0, tags...)
}

// MarkStale is like Invalidate, but the old values are served for up to stale while they are refilled.
func (c *Client) MarkStale(ctx context.Context, stale time.Duration, tags ...string) (int64, error) {
	if len(tags) == 0 {
		return 0, nil
	}
	arguments := append([]any{"CACHE.INVALIDATE"}, tagOptions(stale, tags)...)
	return command[int64](ctx, c, request{idempotent: true}, arguments...)
}

// DeleteCached returns whether the cached value existed. A computation in progress will not be stored.
func (c *Client) DeleteCached(ctx context.Context, key string) (bool, error) {
	deleted, err := command[int64](ctx, c, request{idempotent: true}, "DEL", key)
	return deleted > 0, err
}

func (c *Client) lookUp(ctx context.Context, key string, options CacheOptions) (lookup, error) {
	deadline := time.Now().Add(cmp.Or(options.Wait, 10*time.Second))
	// A request that may block costs the server much more, so the first one does not.
	for mayBlock := false; ; mayBlock = true {
		arguments := []any{"CACHE.GET", key, "LEASE", milliseconds(cmp.Or(options.Lease, 30*time.Second))}
		wait := max(0, min(time.Until(deadline), fillPollMax))
		// BLOCK 0 would wait forever.
		if mayBlock && wait >= time.Millisecond {
			arguments = append(arguments, "BLOCK", milliseconds(wait))
		}
		// A lost reply may have carried the lease, and a repeated request would then wait for this very caller.
		reply, err := command[*[3]*Bytes](ctx, c, request{wait: wait}, arguments...)
		if err != nil {
			return lookup{}, err
		}
		if reply != nil && (mayBlock || reply[1] != nil || reply[2] != nil) {
			return lookup{value: reply[1], lease: reply[2]}, nil
		}
	}
}

func (c *Client) fill(ctx context.Context, key string, lease Bytes, options CacheOptions, compute func() ([]byte, error)) ([]byte, error) {
	isStored := false
	defer func() {
		if !isStored {
			c.release(ctx, key, lease)
		}
	}()
	value, err := compute()
	if err != nil {
		return nil, err
	}
	arguments := []any{"CACHE.SET", key, Bytes(value), "LEASE", lease, "PX", milliseconds(options.TTL)}
	// The first execution ends the lease, so a second one stores nothing.
	_, err = command[any](ctx, c, request{idempotent: true}, append(arguments, tagOptions(options.Stale, options.Tags)...)...)
	isStored = err == nil
	if err = tolerate(ctx, err); err != nil {
		return nil, err
	}
	return value, nil
}

// release outlives ctx, because the end of ctx is a common reason for a failed computation.
func (c *Client) release(ctx context.Context, key string, lease Bytes) {
	cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.timeout())
	defer cancel()
	if _, err := command[any](cleanup, c, request{idempotent: true}, "CACHE.RELEASE", key, lease); err != nil {
		slog.WarnContext(ctx, "corewheel: a fill lease is left to expire", "error", err)
	}
}

// tolerate returns err unless the caller can continue without the cache.
func tolerate(ctx context.Context, err error) error {
	if ctx.Err() != nil || !slices.Contains(tolerated, Code(err)) {
		return err
	}
	slog.WarnContext(ctx, "corewheel: a value is not cached", "error", err)
	return nil
}

// command runs a Redis command, whose arguments are strings or Bytes. r supplies the retry policy.
func command[T any](ctx context.Context, c *Client, r request, arguments ...any) (T, error) {
	for index, argument := range arguments {
		// A JSON string would replace the invalid bytes.
		if text, isText := argument.(string); isText && !utf8.ValidString(text) {
			arguments[index] = Bytes(text)
		}
	}
	r.method, r.path, r.body = "POST", route("commands"), object{"command": arguments}
	response, err := call[struct{ Reply T }](ctx, c, r)
	return response.Reply, err
}

func tagOptions(stale time.Duration, tags []string) (arguments []any) {
	if stale != 0 {
		arguments = append(arguments, "STALE", milliseconds(stale))
	}
	if len(tags) > 0 {
		arguments = append(arguments, "TAGS", strconv.Itoa(len(tags)))
	}
	for _, tag := range tags {
		arguments = append(arguments, tag)
	}
	return arguments
}

func milliseconds(duration time.Duration) string {
	return strconv.FormatInt(duration.Milliseconds(), 10)
}
