// These tests need the servers that ci/sdk/suite.py starts.
package corewheel_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	corewheel "github.com/corewheel/corewheel/sdk/go"
)

var ctx = context.Background()
var client, lossy = connect("SDK_HTTP_URLS"), connect("SDK_LOSSY_HTTP_URL")

func connect(variable string) *corewheel.Client {
	return &corewheel.Client{URLs: strings.Split(os.Getenv(variable), ","), Namespace: "3", Token: os.Getenv("SDK_TOKEN")}
}

// atLeader returns a client that starts at the node that the next fault will hit.
func atLeader() *corewheel.Client {
	client := connect("SDK_HTTP_URLS")
	client.URLs = append(client.URLs, string(must(io.ReadAll(must(http.Get(os.Getenv("SDK_CONTROL_URL"))).Body)))+"?priority=1")
	return client
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func code[T any](_ T, err error) string { return corewheel.Code(err) }

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func control(t *testing.T, action string) {
	t.Helper()
	equal(t, must(http.Post(os.Getenv("SDK_CONTROL_URL")+"/"+action, "", nil)).StatusCode, 204)
}

func TestKeys(t *testing.T) {
	key := "a b+/../é?#%"
	revision := must(client.PutIf(ctx, key, []byte{0xff, 0}, 0))
	equal(t, code(client.PutIf(ctx, key, nil, 0)), "unmet")
	entry := corewheel.Entry{Key: []byte(key), Value: []byte{0xff, 0}, CreateRevision: revision, ModRevision: revision, Version: 1}
	equal(t, must(client.List(ctx, "a b+")), []corewheel.Entry{entry})
	equal(t, client.Delete(ctx, key), nil)
	equal(t, code(client.Get(ctx, key)), "not_found")
	equal(t, len(must(client.List(ctx, "many/"))), 1100)
}

func TestNodePriorities(t *testing.T) {
	ranked, used := connect("SDK_RANKED_HTTP_URLS"), ""
	for _, down := range []string{"00", "b0", "00", "c0", "bc"} {
		used += string(must(ranked.Get(ctx, "via_"+down)).Value)
	}
	equal(t, used, "bccba")
	_, err := (&corewheel.Client{URLs: []string{client.URLs[0] + "?priority=high"}}).Get(ctx, "k")
	equal(t, strings.Contains(err.Error(), `"priority=high"`), true)
}

func TestLostReplies(t *testing.T) {
	equal(t, code(lossy.Put(ctx, "once", []byte("lose_go_put"))), "unknown")
	equal(t, must(client.Get(ctx, "once")).Version, 1)
	equal(t, must(lossy.GetOrCompute(ctx, "lose_go_fill", tagged("lost"), constant("own"))), []byte("own"))
	equal(t, must(client.DeleteCached(ctx, "lose_go_fill")), false)
	equal(t, client.DefineMachine(ctx, "door", 1, "states: [a, b]\ninitial: a\ntransitions: [{from: a, event: GO, to: b}]"), nil)
	id := must(client.CreateInstance(ctx, corewheel.NewInstance{Machine: "door", Ctx: map[string]int{"n": 1}}))
	transition := must(lossy.Apply(ctx, id, corewheel.Event{Name: "GO", Key: "lose_go_apply"}))
	equal(t, transition, corewheel.Transition{From: "a", To: "b", Ctx: []byte(`{"n":1}`), Replayed: true})
	equal(t, must(client.Instance(ctx, id)).State, "b")
	equal(t, code(client.Apply(ctx, id, corewheel.Event{Name: "GO"})), "invalid_transition")
}

func TestLockRenewsAndReportsLoss(t *testing.T) {
	lock := must(client.Lock(ctx, "short", 6*time.Second, 0))
	equal(t, code(client.Lock(ctx, "short", time.Minute, 7*time.Second)), "held")
	equal(t, client.Delete(ctx, lock.Key), nil)
	<-lock.Lost()
	equal(t, lock.Unlock(ctx), nil)
	equal(t, lock.Unlock(ctx), nil)
}

func TestJobs(t *testing.T) {
	id := must(lossy.AddJob(ctx, "q", corewheel.NewJob{Payload: []byte{0xff}, Key: "lose_go_add", BackoffMs: 1}))
	first := must(client.Claim(ctx, "q", time.Minute, 0))
	equal(t, must(client.Claim(ctx, "q", time.Minute, 0)), nil)
	equal(t, client.Fail(ctx, first, "broken"), nil)
	second := must(client.Claim(ctx, "q", time.Minute, 30*time.Second))
	equal(t, second.Payload, []byte{0xff})
	equal(t, corewheel.Code(client.Ack(ctx, first, nil)), "stale")
	equal(t, client.Heartbeat(ctx, second), nil)
	equal(t, client.Ack(ctx, second, []byte("done")), nil)
	equal(t, string(must(client.Job(ctx, "q", id)).Result), "done")
	id = must(client.AddJob(ctx, "q", corewheel.NewJob{}))
	equal(t, client.CancelJob(ctx, "q", id), nil)
	equal(t, must(client.Job(ctx, "q", id)).State, "cancelled")
}

func TestWatch(t *testing.T) {
	watcher := must(client.Watch(ctx, "w/", 0))
	value := []byte(strings.Repeat("\n\xff", 1<<19))
	revision := must(client.Put(ctx, "w/a", value))
	must(client.Put(ctx, "w0", nil))
	equal(t, client.Delete(ctx, "w/a"), nil)
	entry := corewheel.Entry{Key: []byte("w/a"), Value: value, CreateRevision: revision, ModRevision: revision, Version: 1}
	equal(t, must(watcher.Next()), []corewheel.Change{{Type: "put", Entry: entry}})
	deletion := must(watcher.Next())
	equal(t, []any{deletion[0].Type, deletion[0].Entry.ModRevision}, []any{"delete", revision + 2})
	watcher.Close()
	_, err := watcher.Next()
	equal(t, err, context.Canceled)

	replay := must(client.Watch(ctx, "w/", revision+1))
	defer replay.Close()
	equal(t, must(replay.Next()), deletion)
	control(t, "compact")
	equal(t, code(client.Watch(ctx, "w/", revision)), "compacted")
}

// The callback kills the mirror's node and discards the history, so that the mirror cannot resume.
func TestMirrorReloadsAfterCompaction(t *testing.T) {
	defer control(t, "heal")
	var sizes []int
	done := errors.New("done")
	err := atLeader().Mirror(ctx, "many/", func(entries map[string]corewheel.Entry) error {
		switch sizes = append(sizes, len(entries)); len(sizes) {
		case 1:
			must(client.Put(ctx, "many/new", nil))
		case 2:
			equal(t, client.Delete(ctx, "many/new"), nil)
		case 3:
			control(t, "kill")
			must(client.Get(ctx, "many/0"))
			equal(t, client.Delete(ctx, "many/0"), nil)
			equal(t, client.Delete(ctx, "many/1"), nil)
			control(t, "compact")
		default:
			return done
		}
		return nil
	})
	equal(t, err, done)
	equal(t, sizes, []int{1100, 1101, 1100, 1098})
}

func TestWatchesSurviveFailover(t *testing.T) {
	equal(t, client.DefineMachine(ctx, "loop", 1, "states: [a]\ninitial: a\ntransitions: [{from: a, event: GO, to: a}]"), nil)
	id := must(client.CreateInstance(ctx, corewheel.NewInstance{Machine: "loop"}))
	for _, fault := range []string{"kill", "freeze"} {
		watching := atLeader()
		keys := must(watching.Watch(ctx, "f/", 0))
		all := must(watching.WatchMachines(ctx, corewheel.MachineWatch{Machine: "loop"}))
		one := must(watching.WatchMachines(ctx, corewheel.MachineWatch{InstanceID: id}))
		for _, step := range []string{fault, "heal"} {
			control(t, step)
			must(client.Apply(ctx, id, corewheel.Event{Name: "GO", Key: fault + step, Payload: step}))
			// An election can leave a write's outcome unknown. With the condition, repeating it writes only once.
			key := "f/" + fault + step
			for code(client.PutIf(ctx, key, nil, 0)) == "unknown" {
				t.Log("repeating the write of", key)
			}
			equal(t, must(keys.Next())[0].Entry.ModRevision, must(client.Get(ctx, key)).ModRevision)
			for _, events := range [][]corewheel.MachineEvent{must(all.Next(ctx)), must(one.Next(ctx))} {
				equal(t, []any{len(events), events[0].InstanceID, string(events[0].Payload)}, []any{1, id, `"` + step + `"`})
			}
			all = must(watching.WatchMachines(ctx, corewheel.MachineWatch{Machine: "loop", From: all.Position()}))
		}
		keys.Close()
	}
}

func TestLockSurvivesFailover(t *testing.T) {
	lock := must(client.Lock(ctx, "long", time.Minute, 0))
	control(t, "kill")
	equal(t, code(client.Lock(ctx, "long", time.Minute, 0)), "held")
	equal(t, lock.Unlock(ctx), nil)
	equal(t, must(client.Lock(ctx, "long", time.Minute, 0)).Token > lock.Token, true)
}
