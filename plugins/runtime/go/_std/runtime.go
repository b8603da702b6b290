package runtime

var (
	idleWaiter guintptr
	idleUntil  int64
)

// WaitUntilIdle returns once no other goroutine can run, with the nanoseconds until the next timer,
// or -1 if there is none. Only one goroutine may wait at a time.
func WaitUntilIdle() int64 {
	idleWaiter.set(getg())
	gopark(nil, nil, waitReasonZero, traceBlockGeneric, 1)

	if idleUntil == 0 {
		return -1
	}
	return max(idleUntil-nanotime(), 0)
}

// The scheduler calls this before it sleeps, and runs the goroutine that it returns.
func beforeIdle(now, nextTimer int64) (*g, bool) {
	waiter := idleWaiter.ptr()
	idleWaiter = 0
	idleUntil = nextTimer
	return waiter, false
}
