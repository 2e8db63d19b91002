package corewheel

import (
	"context"
	"encoding/json"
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
