package corewheel_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	corewheel "github.com/corewheel/corewheel/sdk/go"
)

// Longer than the suite's time limit, so that no test passes through an expiry.
const long = 10 * time.Minute

var errDatabase = errors.New("the database is down")

func broken() ([]byte, error) { return nil, errDatabase }

func constant(value string) func() ([]byte, error) {
	return func() ([]byte, error) { return []byte(value), nil }
}

func tagged(tag string) corewheel.CacheOptions {
	return corewheel.CacheOptions{TTL: long, Lease: long, Wait: long, Tags: []string{tag}}
}

// cached returns the value or the error's text. The key is also the value's tag.
func cached(key string, compute func() ([]byte, error)) string {
	value, err := client.GetOrCompute(ctx, key, tagged(key), compute)
	if err != nil {
		return err.Error()
	}
	return string(value)
}

func TestCacheComputesOnceAfterAFailure(t *testing.T) {
	var calls atomic.Int32
	var started, finished sync.WaitGroup
	results := make([]string, 16)
	started.Add(len(results))
	finished.Add(len(results))
	for index := range results {
		go func() {
			defer finished.Done()
			started.Done()
			results[index] = cached("go/once", func() ([]byte, error) {
				if started.Wait(); calls.Add(1) == 1 {
					return broken()
				}
				return []byte("\xff"), nil
			})
		}()
	}
	finished.Wait()
	slices.Sort(results)
	equal(t, []any{results[0], results[1], results[15], calls.Load()}, []any{errDatabase.Error(), "\xff", "\xff", int32(2)})
}

func TestCacheStoresNoOvertakenFill(t *testing.T) {
	const key = "go/overtaken"
	equal(t, cached(key, func() ([]byte, error) { return fmt.Append(nil, must(client.DeleteCached(ctx, key))), nil }), "false")
	equal(t, cached(key, func() ([]byte, error) { return fmt.Append(nil, must(client.Invalidate(ctx, key))), nil }), "0")
	equal(t, []string{cached(key, constant("")), cached(key, broken)}, []string{"", ""})
	equal(t, must(client.DeleteCached(ctx, key)), true)
}

func TestCacheKeysAreBinary(t *testing.T) {
	equal(t, []string{cached("\xfe", constant("a")), cached("\xff", constant("b"))}, []string{"a", "b"})
	equal(t, must(client.Invalidate(ctx, "\xff")), 1)
}

func TestCacheStoresNothingWithoutTheLease(t *testing.T) {
	const key = "go/waiting"
	compute := func() (values []byte, _ error) {
		for _, wait := range []time.Duration{-1, 20 * time.Millisecond} {
			options := corewheel.CacheOptions{TTL: long, Wait: wait}
			values = append(values, must(client.GetOrCompute(ctx, key, options, constant(wait.String())))...)
		}
		return values, nil
	}
	equal(t, []string{cached(key, compute), cached(key, broken)}, []string{"-1ns20ms", "-1ns20ms"})
}

func TestCacheServesStaleValues(t *testing.T) {
	const key = "go/stale"
	refill := func() ([]byte, error) { return []byte("after " + cached(key, broken)), nil }
	must(client.GetOrCompute(ctx, key, corewheel.CacheOptions{TTL: time.Millisecond, Stale: long}, constant("old")))
	time.Sleep(10 * time.Millisecond)
	equal(t, []string{cached(key, broken), cached(key, refill)}, []string{errDatabase.Error(), "after old"})
	equal(t, must(client.MarkStale(ctx, long, key)), 1)
	equal(t, cached(key, refill), "after after old")
}

func TestCacheInvalidatesTags(t *testing.T) {
	fill := func(value string) (values string) {
		for index := range 20 {
			values += string(must(client.GetOrCompute(ctx, fmt.Sprint("go/", index), tagged(fmt.Sprint("go", index%2)), constant(value))))
		}
		return values
	}
	fill("o")
	equal(t, []int64{must(client.Invalidate(ctx, "go0", "unused")), must(client.Invalidate(ctx))}, []int64{10, 0})
	equal(t, fill("n"), "nononononononononono")
}

func TestCacheReleasesTheLeaseOnEveryExit(t *testing.T) {
	const key = "go/released"
	equal(t, code(client.GetOrCompute(ctx, key, corewheel.CacheOptions{Lease: long}, constant("no TTL"))), "err")
	cancelled, cancel := context.WithCancel(ctx)
	_, err := client.GetOrCompute(cancelled, key, tagged(key), func() ([]byte, error) {
		cancel()
		return nil, cancelled.Err()
	})
	equal(t, err, context.Canceled)
	defer func() { equal(t, []any{recover(), cached(key, constant("value"))}, []any{"bug", "value"}) }()
	cached(key, func() ([]byte, error) { panic("bug") })
}
