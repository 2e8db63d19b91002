// Package corewheel is a client for versioned keys, locks, state machines and jobs over Corewheel's REST API.
package corewheel

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"
)

// Long polls last at most this long.
const pollMax = 10 * time.Second

// Client is safe for concurrent use. Do not change its fields after the first request.
type Client struct {
	URLs      []string      // every node, as http[s]://[user:password@]host:port[?priority=N]
	Namespace string        // name or number
	Token     string        // bearer token
	HTTP      *http.Client  // default: http.DefaultClient
	Timeout   time.Duration // limits one attempt; default 7 s
	Retry     time.Duration // limits all attempts; default 30 s

	order nodeOrder
}

// Error is a failed request.
type Error struct {
	Code   string // the server's code, "unavailable" (not executed) or "unknown" (possibly executed)
	Detail string
	cause  error
}

func (e *Error) Error() string { return e.Code + ": " + e.Detail }
func (e *Error) Unwrap() error { return e.cause }

// Code returns the code of an Error, and "" for anything else.
func Code(err error) string {
	var failure *Error
	if errors.As(err, &failure) {
		return failure.Code
	}
	return ""
}

// Bytes is binary data. In JSON, it is a string or {"base64": "..."}.
type Bytes []byte

// MarshalJSON implements json.Marshaler.
func (b Bytes) MarshalJSON() ([]byte, error) {
	return json.Marshal(map[string][]byte{"base64": append([]byte{}, b...)})
}

// UnmarshalJSON implements json.Unmarshaler.
func (b *Bytes) UnmarshalJSON(data []byte) error {
	var text string
	if json.Unmarshal(data, &text) == nil {
		*b = Bytes(text)
		return nil
	}
	var binary struct{ Base64 []byte }
	err := json.Unmarshal(data, &binary)
	*b = binary.Base64
	return err
}

type object = map[string]any

type request struct {
	method, path string
	query        object
	body         any // []byte is sent as it is, anything else as JSON
	idempotent   bool
	wait         time.Duration // how long the server may block
}

func route(segments ...any) string {
	path := "/v1"
	for _, segment := range segments {
		path += "/" + url.PathEscape(fmt.Sprint(segment))
	}
	return path
}

func call[T any](ctx context.Context, c *Client, r request) (reply T, err error) {
	deadline := time.Now().Add(cmp.Or(c.Retry, 30*time.Second) + r.wait)
	outcome := "unavailable"
	for backoff := 5 * time.Millisecond; ; backoff = min(2*backoff, 400*time.Millisecond) {
		base, generation, err := c.order.pick(c.URLs)
		if err != nil {
			return reply, err
		}
		err = c.send(ctx, base, r, &reply)
		switch Code(err) {
		case "unavailable", "clusterdown", "loading", "away", "busy":
		case "unknown", "lost", "late", "tryagain", "unblocked":
			outcome = "unknown"
		default:
			c.order.succeeded(generation)
			return reply, err
		}
		if ctx.Err() == nil {
			c.order.failed(generation)
		}
		mayRepeat := outcome == "unavailable" || r.idempotent || r.method == "GET"
		if !mayRepeat || time.Now().After(deadline) || !sleep(ctx, backoff) {
			return reply, &Error{outcome, fmt.Sprintf("%s %s: %v", r.method, r.path, err), cmp.Or(ctx.Err(), err)}
		}
	}
}

func (c *Client) do(ctx context.Context, r request) error {
	_, err := call[struct{}](ctx, c, r)
	return err
}

func (c *Client) send(ctx context.Context, base string, r request, reply any) error {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(c.Timeout, 7*time.Second)+r.wait)
	defer cancel()
	message, err := c.encode(ctx, base, r)
	if err != nil {
		return err
	}
	response, err := cmp.Or(c.HTTP, http.DefaultClient).Do(message)
	var network *net.OpError
	if errors.As(err, &network) && network.Op == "dial" {
		return &Error{"unavailable", err.Error(), err}
	} else if err != nil {
		return &Error{"unknown", err.Error(), err}
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return &Error{"unknown", err.Error(), err}
	}
	if response.StatusCode < 300 {
		return json.Unmarshal(body, reply)
	}
	failure := &Error{}
	if json.Unmarshal(body, failure) != nil || failure.Code == "" {
		return &Error{Code: "unknown", Detail: "HTTP " + response.Status}
	}
	return failure
}

func (c *Client) encode(ctx context.Context, base string, r request) (message *http.Request, err error) {
	query := url.Values{"namespace": {cmp.Or(c.Namespace, "0")}}
	for name, value := range r.query {
		query.Set(name, fmt.Sprint(value))
	}
	header := http.Header{}
	body, isRaw := r.body.([]byte)
	if !isRaw && r.body != nil {
		header.Set("Content-Type", "application/json")
		if body, err = json.Marshal(r.body); err != nil {
			return nil, err
		}
	}
	if c.Token != "" {
		header.Set("Authorization", "Bearer "+c.Token)
	}
	target := base + r.path + "?" + strings.ReplaceAll(query.Encode(), "+", "%20")
	if message, err = http.NewRequestWithContext(ctx, r.method, target, bytes.NewReader(body)); err == nil {
		message.Header = header
	}
	return message, err
}

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
	return ctx.Err() == nil
}
