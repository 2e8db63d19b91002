// Package corewheel is a client for versioned keys, watches, locks, state machines and jobs over Corewheel's REST API.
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
	"slices"
	"strings"
	"time"
)

// Long polls last at most this long.
const pollMax = 10 * time.Second

var (
	notExecuted = []string{"unavailable", "clusterdown", "loading", "away", "busy"}
	interrupted = []string{"unknown", "lost", "late", "tryagain", "unblocked"}
)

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
	err = c.retry(ctx, r, func(base string, _ uint64) error { return c.send(ctx, base, r, &reply) })
	return reply, err
}

func (c *Client) do(ctx context.Context, r request) error {
	_, err := call[struct{}](ctx, c, r)
	return err
}

func (c *Client) retry(ctx context.Context, r request, attempt func(base string, generation uint64) error) error {
	deadline := time.Now().Add(cmp.Or(c.Retry, 30*time.Second) + r.wait)
	outcome := "unavailable"
	for backoff := 5 * time.Millisecond; ; backoff = min(2*backoff, 400*time.Millisecond) {
		base, generation, err := c.order.pick(c.URLs)
		if err != nil {
			return err
		}
		if err = attempt(base, generation); !isOutage(err) {
			c.order.succeeded(generation)
			return err
		}
		if slices.Contains(interrupted, Code(err)) {
			outcome = "unknown"
		}
		if ctx.Err() == nil {
			c.order.failed(generation)
		}
		mayRepeat := outcome == "unavailable" || r.idempotent || r.method == "GET"
		if !mayRepeat || time.Now().After(deadline) || !sleep(ctx, backoff) {
			return &Error{outcome, fmt.Sprintf("%s %s: %v", r.method, r.path, err), cmp.Or(ctx.Err(), err)}
		}
	}
}

func isOutage(err error) bool {
	return slices.Contains(notExecuted, Code(err)) || slices.Contains(interrupted, Code(err))
}

func (c *Client) timeout() time.Duration { return cmp.Or(c.Timeout, 7*time.Second) }

func (c *Client) send(ctx context.Context, base string, r request, reply any) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeout()+r.wait)
	defer cancel()
	body, err := c.open(ctx, base, r)
	if err != nil {
		return err
	}
	content, err := readAll(body)
	if err != nil {
		return err
	}
	return json.Unmarshal(content, reply)
}

// open returns the body of a successful response.
func (c *Client) open(ctx context.Context, base string, r request) (io.ReadCloser, error) {
	message, err := c.encode(ctx, base, r)
	if err != nil {
		return nil, err
	}
	response, err := cmp.Or(c.HTTP, http.DefaultClient).Do(message)
	var network *net.OpError
	if errors.As(err, &network) && network.Op == "dial" {
		return nil, &Error{"unavailable", err.Error(), err}
	} else if err != nil {
		return nil, &Error{"unknown", err.Error(), err}
	}
	if response.StatusCode < 300 {
		return response.Body, nil
	}
	content, err := readAll(response.Body)
	if err != nil {
		return nil, err
	}
	return nil, decodeError(content, "HTTP "+response.Status)
}

func readAll(body io.ReadCloser) ([]byte, error) {
	defer body.Close()
	content, err := io.ReadAll(body)
	if err != nil {
		return nil, &Error{"unknown", err.Error(), err}
	}
	return content, nil
}

func decodeError(problem []byte, fallback string) error {
	failure := &Error{}
	if json.Unmarshal(problem, failure) != nil || failure.Code == "" {
		return &Error{Code: "unknown", Detail: fallback}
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
