package corewheel

import (
	"context"
	"time"
)

// NewJob describes a job to add. Zero values select the server's defaults.
type NewJob struct {
	Payload     Bytes  `json:"payload"`
	Key         string `json:"key,omitempty"` // deduplicates, and allows retries
	DelayMs     int64  `json:"delay_ms,omitempty"`
	Priority    int32  `json:"priority,omitempty"`
	MaxAttempts int    `json:"max_attempts,omitempty"`
	BackoffMs   int64  `json:"backoff_ms,omitempty"`
}

// Job is the current state of a job.
type Job struct {
	ID                     int64
	State                  string
	Attempt                int
	Payload, Result, Error Bytes
}

// Attempt is a claimed job. Heartbeat, Ack and Fail return "stale" once its lease is lost.
type Attempt struct {
	Queue     string
	ID, Token int64
	Attempt   int
	Payload   Bytes
}

// AddJob returns the job's ID.
func (c *Client) AddJob(ctx context.Context, queue string, job NewJob) (int64, error) {
	reply, err := call[Job](ctx, c, request{method: "POST", path: route("queues", queue, "jobs"), body: job, idempotent: job.Key != ""})
	return reply.ID, err
}

// Job reads a job.
func (c *Client) Job(ctx context.Context, queue string, id int64) (Job, error) {
	return call[Job](ctx, c, request{method: "GET", path: route("queues", queue, "jobs", id)})
}

// CancelJob cancels a job that has not finished.
func (c *Client) CancelJob(ctx context.Context, queue string, id int64) error {
	return c.do(ctx, request{method: "POST", path: route("queues", queue, "jobs", id, "cancel"), idempotent: true})
}

// Claim returns the next job, or nil after wait (at most 30 s).
func (c *Client) Claim(ctx context.Context, queue string, lease, wait time.Duration) (*Attempt, error) {
	body := object{"lease_ms": lease.Milliseconds(), "wait_ms": wait.Milliseconds()}
	reply, err := call[struct{ Job *Attempt }](ctx, c, request{method: "POST", path: route("queues", queue, "claims"), body: body, wait: wait})
	if reply.Job != nil {
		reply.Job.Queue = queue
	}
	return reply.Job, err
}

// Heartbeat renews an attempt's lease.
func (c *Client) Heartbeat(ctx context.Context, attempt *Attempt) error {
	return c.report(ctx, attempt, "heartbeat", object{})
}

// Ack completes a job.
func (c *Client) Ack(ctx context.Context, attempt *Attempt, result []byte) error {
	return c.report(ctx, attempt, "ack", object{"result": Bytes(result)})
}

// Fail ends an attempt. The job is retried if it has attempts left.
func (c *Client) Fail(ctx context.Context, attempt *Attempt, reason string) error {
	return c.report(ctx, attempt, "fail", object{"error": reason})
}

func (c *Client) report(ctx context.Context, attempt *Attempt, action string, body object) error {
	body["token"] = attempt.Token
	return c.do(ctx, request{method: "POST", path: route("queues", attempt.Queue, "jobs", attempt.ID, action), body: body, idempotent: true})
}
