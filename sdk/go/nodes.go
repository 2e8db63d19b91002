package corewheel

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
)

var priorityQuery = regexp.MustCompile(`^priority=(-?[0-9]{1,9})$`)

type node struct {
	url      string
	priority int
}

// nodeOrder is the order in which a client tries its nodes. docs/sdks.md describes the rule, which all SDKs share.
type nodeOrder struct {
	mutex      sync.Mutex
	nodes      []*node
	current    *node
	untried    []*node
	generation uint64 // counts the changes of node, so that concurrent failures on one node cause only one
}

// pick returns the URL to use. It parses urls on the first call.
func (o *nodeOrder) pick(urls []string) (url string, generation uint64, err error) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	if o.current == nil {
		if o.nodes, err = parseNodes(urls); err != nil {
			return "", 0, err
		}
		o.current = byPriority(o.nodes)[0]
	}
	return o.current.url, o.generation, nil
}

func (o *nodeOrder) succeeded(generation uint64) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	if generation == o.generation {
		o.untried = nil
	}
}

func (o *nodeOrder) failed(generation uint64) {
	o.mutex.Lock()
	defer o.mutex.Unlock()
	if generation != o.generation {
		return
	}
	if len(o.untried) == 0 {
		index := slices.Index(o.nodes, o.current)
		o.untried = append(byPriority(slices.Concat(o.nodes[index+1:], o.nodes[:index])), o.current)
	}
	o.current, o.untried = o.untried[0], o.untried[1:]
	o.generation++
}

func parseNodes(urls []string) (nodes []*node, err error) {
	if len(urls) == 0 {
		return nil, errors.New("corewheel: Client.URLs is empty")
	}
	for _, url := range urls {
		base, query, _ := strings.Cut(url, "?")
		match := priorityQuery.FindStringSubmatch(cmp.Or(query, "priority=0"))
		if match == nil {
			return nil, fmt.Errorf("corewheel: expected priority=N in a URL's query, with an integer of up to 9 digits, but got %q", query)
		}
		priority, _ := strconv.Atoi(match[1]) // The pattern admits only valid numbers.
		nodes = append(nodes, &node{strings.TrimSuffix(base, "/"), priority})
	}
	return nodes, nil
}

func byPriority(nodes []*node) []*node {
	nodes = slices.Clone(nodes)
	slices.SortStableFunc(nodes, func(a, b *node) int { return cmp.Compare(b.priority, a.priority) })
	return nodes
}
