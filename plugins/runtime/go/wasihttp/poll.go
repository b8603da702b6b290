package wasihttp

import (
	"context"
	"maps"
	"runtime"
	"slices"
	"sync"
	"time"

	witRuntime "go.bytecodealliance.org/pkg/wit/runtime"
	clock "wit_component/runtime/imports/wasi_clocks_monotonic_clock"
	poll "wit_component/runtime/imports/wasi_io_poll"
)

var (
	// There is one thread, but any allocation can switch to another goroutine.
	waitersLock sync.Mutex
	waiters     = map[*poll.Pollable]chan struct{}{}
	isPolling   bool
)

// wait blocks only the calling goroutine, and drops the pollable.
func wait(ctx context.Context, pollable *poll.Pollable) error {
	ready := make(chan struct{})
	waitersLock.Lock()
	waiters[pollable] = ready
	if !isPolling {
		isPolling = true
		go func() {
			for pollOnce(runtime.WaitUntilIdle()) {
			}
		}()
	}
	waitersLock.Unlock()

	select {
	case <-ready:
	case <-ctx.Done():
	}

	waitersLock.Lock()
	defer waitersLock.Unlock()
	delete(waiters, pollable)
	pollable.Drop()
	return context.Cause(ctx)
}

// pollOnce blocks the whole instance until a waiter or a timer is due. It returns false if nothing
// is waiting.
func pollOnce(untilTimerNs int64) bool {
	waitersLock.Lock()
	defer waitersLock.Unlock()
	if len(waiters) == 0 {
		isPolling = false
		return false
	}

	pollables := slices.Collect(maps.Keys(waiters))
	// Without the grant `clock`, time stands still at 0, and a timer would trap.
	if time.Now().Unix() > 0 {
		timer := clock.SubscribeDuration(min(uint64(untilTimerNs), uint64(pollMax)))
		defer timer.Drop()
		pollables = append(pollables, timer)
	}

	indexes := poll.Poll(pollables)
	for _, index := range indexes {
		if ready, isWaiter := waiters[pollables[index]]; isWaiter {
			delete(waiters, pollables[index])
			close(ready)
		}
	}
	witRuntime.Release(indexes)
	return true
}

// A garbage collection within pollOnce can let other goroutines become runnable or set timers. This
// bounds their delay in that rare case.
const pollMax = 250 * time.Millisecond
