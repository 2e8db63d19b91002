package corewheel

import (
	"context"
	"encoding/json"
	"strings"
	"time"
)

// NewInstance describes an instance to create. Only Machine is required.
type NewInstance struct {
	Machine string `json:"machine"`
	ID      string `json:"instance_id,omitempty"`
	Ctx     any    `json:"initial_ctx,omitempty"`
	Key     string `json:"idempotency_key,omitempty"` // allows retries
}

// Instance is the current state of a state machine instance.
type Instance struct {
	ID, Machine, State string
	Version            int
	Ctx                json.RawMessage
}

// Event is an event to apply. Only Name is required.
type Event struct {
	Name    string `json:"event"`
	Payload any    `json:"payload,omitempty"`
	IfState string `json:"expected_state,omitempty"`
	Key     string `json:"idempotency_key,omitempty"` // allows retries
}

// Transition is the result of an event.
type Transition struct {
	From     string `json:"from_state"`
	To       string `json:"to_state"`
	Ctx      json.RawMessage
	Replayed bool
}

// MachineEvent is a transition that has happened.
type MachineEvent struct {
	Transition
	InstanceID string `json:"instance_id"`
	Machine    string
	Event      string
	Payload    json.RawMessage
	Offset     int64 `json:"wal_offset"`
}

// MachineWatch selects events. All fields are optional.
type MachineWatch struct {
	Machine, InstanceID string
	From                string // a MachineWatcher's Position, or an offset; "0" is the oldest. Default: from now on.
}

// MachineWatcher returns each event once, across failovers. It holds no connection between calls, and is not safe for concurrent use.
type MachineWatcher struct {
	client *Client
	watch  MachineWatch
}

// DefineMachine stores a version of a machine, given as JSON or YAML.
func (c *Client) DefineMachine(ctx context.Context, machine string, version int, definition string) error {
	path := route("machines", machine, "versions", version)
	return c.do(ctx, request{method: "PUT", path: path, body: object{"definition": definition}, idempotent: true})
}

// CreateInstance returns the instance's ID.
func (c *Client) CreateInstance(ctx context.Context, instance NewInstance) (string, error) {
	reply, err := call[NewInstance](ctx, c, request{method: "POST", path: route("instances"), body: instance, idempotent: instance.Key != ""})
	return reply.ID, err
}

// Instance reads an instance.
func (c *Client) Instance(ctx context.Context, id string) (Instance, error) {
	return call[Instance](ctx, c, request{method: "GET", path: route("instances", id)})
}

// Apply applies an event to an instance.
func (c *Client) Apply(ctx context.Context, id string, event Event) (Transition, error) {
	return call[Transition](ctx, c, request{method: "POST", path: route("instances", id, "events"), body: event, idempotent: event.Key != ""})
}

// WatchMachines starts a watch of state machine events.
func (c *Client) WatchMachines(ctx context.Context, watch MachineWatch) (*MachineWatcher, error) {
	w := &MachineWatcher{c, watch}
	if watch.From == "" {
		if _, err := w.poll(ctx, 0); err != nil {
			return nil, err
		}
	}
	return w, nil
}

// Next waits for at least one event, through an outage of any length. It fails with "compacted" if the history is gone.
func (w *MachineWatcher) Next(ctx context.Context) ([]MachineEvent, error) {
	for ctx.Err() == nil {
		if events, err := w.poll(ctx, pollMax); len(events) > 0 || err != nil && !isOutage(err) {
			return events, err
		}
	}
	return nil, ctx.Err()
}

// Position is where a later watch continues after the events returned so far.
func (w *MachineWatcher) Position() string { return w.watch.From }

func (w *MachineWatcher) poll(ctx context.Context, wait time.Duration) ([]MachineEvent, error) {
	// A namespace with several stores has opaque cursors instead of offsets.
	from := "cursor"
	if strings.Trim(w.watch.From, "0123456789") == "" {
		from = "from_offset"
	}
	query := object{"wait_ms": wait.Milliseconds()}
	for name, value := range map[string]string{"machine": w.watch.Machine, "instance_id": w.watch.InstanceID, from: w.watch.From} {
		if value != "" {
			query[name] = value
		}
	}
	page, err := call[struct {
		Events []MachineEvent
		Next   json.RawMessage `json:"next_offset"`
	}](ctx, w.client, request{method: "GET", path: route("machine-events"), query: query, wait: wait})
	if err != nil {
		return nil, err
	}
	w.watch.From = strings.Trim(string(page.Next), `"`)
	return page.Events, nil
}
