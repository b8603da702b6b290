package main

import "testing"

func TestLeastBusyIsPicked(t *testing.T) {
	pool := fewest{[]uint32{3, 5, 8}, []int64{2, 0, 1}}
	expect := func(want uint32) {
		t.Helper()
		if got, _ := pool.pick(); got != want {
			t.Errorf("picked %d, want %d", got, want)
		}
	}
	expect(5)
	pool.update(3, 0)
	expect(3)
	pool.ended(8)
	expect(8)
}
