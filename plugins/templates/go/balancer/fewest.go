package main

import "slices"

// fewest holds the pool's slots in ascending order, with their in-flight counts.
type fewest struct {
	slots    []uint32
	inFlight []int64
}

// pick returns the slot with the fewest requests in flight, preferring the lowest on ties.
func (f *fewest) pick() (slot uint32, found bool) {
	if len(f.slots) == 0 {
		return 0, false
	}
	place := slices.Index(f.inFlight, slices.Min(f.inFlight))
	f.inFlight[place]++
	return f.slots[place], true
}

func (f *fewest) update(slot uint32, inFlight int64) {
	if place, found := slices.BinarySearch(f.slots, slot); found {
		f.inFlight[place] = inFlight
	}
}

// ended records a finished pick. The slot may have left the pool.
func (f *fewest) ended(slot uint32) {
	if place, found := slices.BinarySearch(f.slots, slot); found && f.inFlight[place] > 0 {
		f.inFlight[place]--
	}
}
