// Package runtime has the allocators and resource handles that wit-bindgen's bindings call.
package runtime

import (
	"runtime"
	"slices"
	"unsafe"
)

// Handle is an index into the host's table of resources, or 0 after the resource is given away.
type Handle int32

func MakeHandle(index int32) *Handle { return (*Handle)(&index) }
func (h *Handle) Set(index int32)    { *h = Handle(index) }

func (h *Handle) Use() int32 {
	if *h == 0 {
		panic("the resource was dropped or given away")
	}
	return int32(*h)
}

func (h *Handle) Take() int32 {
	defer h.Set(0)
	return h.Use()
}

func (h *Handle) TakeOrNil() int32 {
	defer h.Set(0)
	return int32(*h)
}

// words allocates with the largest alignment of any WIT type.
func words(size uintptr) unsafe.Pointer {
	return unsafe.Pointer(&make([]uint64, size/8+1)[0])
}

// Allocate returns memory that stays valid until the pinner releases it.
func Allocate(pinner *runtime.Pinner, size, align uintptr) unsafe.Pointer {
	block := words(size)
	pinner.Pin(block)
	return block
}

// Go's own minimum heap size for a collection.
const collectAfterBytes = 4 << 20

var (
	// Keeps the blocks that the host has filled alive until Go values point to them.
	received      []unsafe.Pointer
	receivedBytes uintptr
)

// Unpin runs when an export has converted its arguments.
func Unpin() {
	clear(received)
	received = received[:0]
	collectIfDue()
}

// Release lets a list from the host be collected before the next export, so that a stream may be
// longer than the memory. The list's elements must not contain pointers.
func Release[T any](list []T) {
	for index := len(received) - 1; index >= 0; index-- {
		if received[index] == unsafe.Pointer(unsafe.SliceData(list)) {
			received = slices.Delete(received, index, index+1)
			break
		}
	}
	collectIfDue()
}

// allocateForHost cannot start a collection, and the plugin may allocate too little to do so.
func collectIfDue() {
	if receivedBytes > collectAfterBytes {
		receivedBytes = 0
		runtime.GC()
	}
}

//go:linkname procPin runtime.procPin
func procPin() int

//go:linkname procUnpin runtime.procUnpin
func procUnpin()

//go:wasmimport wasi_snapshot_preview1 adapter_monotonic_clock_set_paused
func pauseClock(isPaused bool)

// A component traps if it calls the host from here. Go's allocator reads the monotonic clock, which
// the adapter can answer itself. A collection also reads the wall clock, and pinning prevents one.
//
//go:wasmexport cabi_realloc
func allocateForHost(old unsafe.Pointer, oldSize, align, size uintptr) unsafe.Pointer {
	pauseClock(true)
	procPin()
	block := words(size)
	copy(unsafe.Slice((*byte)(block), size), unsafe.Slice((*byte)(old), oldSize))
	received = append(received, block)
	receivedBytes += size
	procUnpin()
	pauseClock(false)
	return block
}

// The WASI preview 1 adapter takes one page for its stack and one for its state, before Go has a
// heap. It cannot use memory.grow, because Go assumes that it owns all memory above its data.
var (
	adapterPages     [2][65536 + 16]byte
	adapterPagesUsed int
)

//go:wasmexport cabi_realloc_adapter
//go:nosplit
func allocateForAdapter(old, oldSize, align, size uintptr) uintptr {
	page := uintptr(unsafe.Pointer(&adapterPages[adapterPagesUsed]))
	adapterPagesUsed++
	return (page + 15) &^ 15
}
