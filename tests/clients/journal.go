package main

import (
	"context"
	"errors"
	"log"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// The same as for the lab's own client.
	period   = 10 * time.Millisecond
	late     = 250 * time.Millisecond
	deadline = 3 * time.Second
	// The clients have recovered if no call hangs, and none has failed for this time.
	calm = time.Second
	// The longest wait for that.
	recoveryLimit = 40 * time.Second
)

// No client repeats a call that ends with this error.
var errInterrupted = errors.New("the answer had begun")

type call struct {
	Started time.Duration `json:"started_ns"`
	Ended   time.Duration `json:"ended_ns"`
	Outcome string        `json:"outcome"`
}

// A caller makes one call, on its own channel or pool.
type caller func(context.Context) error

// A journal runs callers, and records their calls by the name of their client.
type journal struct {
	// Counts the callers that have had no answer yet.
	starting sync.WaitGroup

	mutex       sync.Mutex
	calls       map[string][]*call
	open        map[*call]bool
	logged      map[string]bool
	lastFailure time.Duration
	stopped     bool
}

// now reads the clock on which the lab records its faults.
func now() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &t); err != nil {
		log.Fatal(err)
	}
	return time.Duration(t.Nano())
}

// atRate starts a call with a deadline in each period, on each caller in turn, even if earlier calls hang.
func (j *journal) atRate(client string, callers ...caller) {
	var recorded []func(context.Context)
	for _, one := range callers {
		recorded = append(recorded, j.recording(client, one))
	}
	go func() {
		for turn, ticks := 0, time.Tick(period); ; turn++ {
			<-ticks
			go func() {
				ctx, cancel := context.WithTimeout(context.Background(), deadline)
				defer cancel()
				recorded[turn%len(recorded)](ctx)
			}()
		}
	}()
}

// inLoop makes one call after the other, without a deadline.
func (j *journal) inLoop(client string, pause time.Duration, one caller) {
	recorded := j.recording(client, one)
	go func() {
		for {
			recorded(context.Background())
			time.Sleep(pause)
		}
	}()
}

func (j *journal) recording(client string, one caller) func(context.Context) {
	j.starting.Add(1)
	answered := sync.OnceFunc(j.starting.Done)
	return func(ctx context.Context) {
		if c := j.begin(client, now()); c != nil {
			err := one(ctx)
			j.end(client, c, err)
			if err == nil {
				answered()
			}
		}
	}
}

// add records a call that has just ended.
func (j *journal) add(client string, started time.Duration, err error) {
	if c := j.begin(client, started); c != nil {
		j.end(client, c, err)
	}
}

// begin returns nil once the journal has stopped.
func (j *journal) begin(client string, started time.Duration) *call {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	if j.stopped {
		return nil
	}
	c := &call{Started: started}
	j.calls[client] = append(j.calls[client], c)
	j.open[c] = true
	return c
}

func (j *journal) end(client string, c *call, err error) {
	j.mutex.Lock()
	defer j.mutex.Unlock()
	delete(j.open, c)
	c.Ended = now()
	switch {
	case errors.Is(err, errInterrupted):
		c.Outcome = "interrupted"
	case err != nil:
		c.Outcome = "failed"
	case c.Ended-c.Started > late:
		c.Outcome = "late"
	default:
		c.Outcome = "answered"
	}
	if err != nil {
		j.lastFailure = c.Ended
		if !j.logged[client] {
			j.logged[client] = true
			log.Printf("first error of %s: %v", client, err)
		}
	}
}

// finish waits for the recovery and for the last answers. It keeps the mutex, so that its result stays as it is.
func (j *journal) finish() map[string][]*call {
	j.mutex.Lock()
	j.await(recoveryLimit, func() bool {
		for c := range j.open {
			if now()-c.Started > late {
				return false
			}
		}
		return now()-j.lastFailure > calm
	})
	j.stopped = true
	j.await(deadline, func() bool { return len(j.open) == 0 })
	for c := range j.open {
		c.Ended, c.Outcome = now(), "timed_out"
	}
	return j.calls
}

// await needs the mutex, and releases it between its checks.
func (j *journal) await(limit time.Duration, holds func() bool) {
	for end := now() + limit; !holds() && now() < end; {
		j.mutex.Unlock()
		time.Sleep(period)
		j.mutex.Lock()
	}
}
