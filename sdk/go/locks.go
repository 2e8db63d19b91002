package corewheel

import (
	"context"
	"time"
)

// Lock is a held lock that renews its own lease.
type Lock struct {
	Key   string // the holder's versioned key
	Token int64  // increases with each holder

	client *Client
	lease  string
	held   context.Context
	lose   context.CancelFunc
}

// Lock waits up to wait for a lock, then fails with "held". The lock outlives ctx.
func (c *Client) Lock(ctx context.Context, name string, ttl, wait time.Duration) (*Lock, error) {
	sentAt := time.Now()
	// A repeated grant leaves only an empty lease, which expires.
	grant := request{method: "POST", path: route("leases"), body: object{"ttl_ms": ttl.Milliseconds()}, idempotent: true}
	lease, err := call[struct{ ID string }](ctx, c, grant)
	if err != nil {
		return nil, err
	}
	lock := &Lock{client: c, lease: lease.ID}
	lock.held, lock.lose = context.WithCancel(context.Background())
	go lock.renew(ttl, sentAt)
	if err := lock.acquire(ctx, name, sentAt.Add(wait)); err != nil {
		cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		_ = lock.Unlock(cleanup) // If this fails, the lease expires.
		return nil, err
	}
	go lock.monitor(ttl / 4)
	return lock, nil
}

// Lost is closed when the lock is released, deleted, or about to expire.
func (l *Lock) Lost() <-chan struct{} { return l.held.Done() }

// Unlock releases the lock. It is safe to call after a loss.
func (l *Lock) Unlock(ctx context.Context) error {
	l.lose()
	if err := l.client.do(ctx, request{method: "DELETE", path: route("leases", l.lease), idempotent: true}); Code(err) != "nolease" {
		return err
	}
	return nil
}

func (l *Lock) acquire(ctx context.Context, name string, deadline time.Time) error {
	for {
		wait := max(0, min(time.Until(deadline), pollMax))
		query := object{"lease": l.lease, "wait_ms": wait.Milliseconds()}
		claim, err := call[Lock](ctx, l.client, request{method: "POST", path: route("locks", name), query: query, idempotent: true, wait: wait})
		if l.held.Err() != nil {
			return &Error{Code: "nolease", Detail: "the lease was lost while waiting for " + name}
		}
		if Code(err) != "held" || wait < pollMax {
			l.Key, l.Token = claim.Key, claim.Token
			return err
		}
	}
}

// renew counts the TTL from when a request was sent, and gives up at 90% of it.
func (l *Lock) renew(ttl time.Duration, renewedAt time.Time) {
	defer l.lose()
	for sleep(l.held, time.Until(renewedAt.Add(ttl/4))) {
		ctx, cancel := context.WithDeadline(l.held, renewedAt.Add(ttl-ttl/10))
		renewedAt = time.Now()
		err := l.client.do(ctx, request{method: "PUT", path: route("leases", l.lease), idempotent: true})
		cancel()
		if err != nil {
			return
		}
	}
}

func (l *Lock) monitor(interval time.Duration) {
	for sleep(l.held, interval) {
		if _, err := l.client.Get(l.held, l.Key); Code(err) == "not_found" {
			l.lose()
		}
	}
}
