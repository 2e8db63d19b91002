package corewheel

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"
)

const (
	// The server sends an event at least this often.
	progressInterval = 10 * time.Second
	eventBytesMax    = 256 << 20
)

// eventStream reads server-sent events, each with one line of JSON data.
type eventStream struct {
	body    io.ReadCloser
	lines   *bufio.Scanner
	cancel  context.CancelFunc
	timeout time.Duration // limits one read
}

func (c *Client) openStream(ctx context.Context, base string, r request) (*eventStream, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer time.AfterFunc(c.timeout(), cancel).Stop()
	body, err := c.open(ctx, base, r)
	if err != nil {
		cancel()
		return nil, err
	}
	s := &eventStream{body: body, cancel: cancel, timeout: c.timeout() + progressInterval}
	s.lines = bufio.NewScanner(s)
	s.lines.Buffer(nil, eventBytesMax)
	return s, nil
}

// Read ends the stream if the node has gone silent. The time that the caller spends between reads does not count.
func (s *eventStream) Read(buffer []byte) (int, error) {
	defer time.AfterFunc(s.timeout, s.cancel).Stop()
	return s.body.Read(buffer)
}

// next decodes an event into data, or returns an error event as an Error.
func (s *eventStream) next(data any) error {
	var name string
	var payload []byte
	for s.lines.Scan() {
		field, value, _ := bytes.Cut(s.lines.Bytes(), []byte(": "))
		switch {
		case string(field) == "event":
			name = string(value)
		case string(field) == "data":
			payload = bytes.Clone(value)
		case len(field) == 0 && name == "error":
			return decodeError(payload, "a malformed error event")
		case len(field) == 0 && payload != nil:
			return json.Unmarshal(payload, data)
		}
	}
	if errors.Is(s.lines.Err(), bufio.ErrTooLong) {
		return &Error{Code: "toolarge", Detail: fmt.Sprintf("the changes of one revision exceed %d bytes", eventBytesMax)}
	}
	return &Error{"unknown", "the event stream was interrupted", s.lines.Err()}
}

func (s *eventStream) close() {
	s.cancel()
	s.body.Close()
}
