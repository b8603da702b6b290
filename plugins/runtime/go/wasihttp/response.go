package wasihttp

import (
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"strconv"
	"strings"
	"sync"

	witRuntime "go.bytecodealliance.org/pkg/wit/runtime"
	types "wit_component/runtime/imports/wasi_http_types"
)

func newResponse(
	ctx context.Context,
	cancel context.CancelCauseFunc,
	req *http.Request,
	incoming *types.IncomingResponse,
	wantsGzip bool,
) *http.Response {
	defer incoming.Drop()

	header := http.Header{}
	fields := incoming.Headers()
	for _, field := range fields.Entries() {
		header.Add(field.F0, string(field.F1))
	}
	fields.Drop()

	owner := incoming.Consume().Ok()
	source := &download{ctx: ctx, cancel: cancel, owner: owner, stream: owner.Stream().Ok()}
	context.AfterFunc(ctx, func() { source.Close() })
	reader := &body{Closer: source, open: func() (io.Reader, error) { return source, nil }}
	// Dropping a body before its stream traps, so the garbage collector must not pick the order.
	runtime.AddCleanup(reader, func(source *download) { source.Close() }, source)

	isGzip := wantsGzip && strings.EqualFold(header.Get("Content-Encoding"), "gzip")
	if isGzip {
		header.Del("Content-Encoding")
		header.Del("Content-Length")
		reader.open = sync.OnceValues(func() (io.Reader, error) { return gzip.NewReader(source) })
	}
	length, err := strconv.ParseInt(header.Get("Content-Length"), 10, 64)
	if err != nil {
		length = -1
	}

	status := int(incoming.Status())
	return &http.Response{
		Status:        fmt.Sprintf("%d %s", status, http.StatusText(status)),
		StatusCode:    status,
		Proto:         "HTTP/1.1",
		ProtoMajor:    1,
		ProtoMinor:    1,
		Header:        header,
		Body:          reader,
		ContentLength: length,
		Uncompressed:  isGzip,
		Request:       req,
	}
}

// body opens its reader at the first Read, because gzip.NewReader waits for data.
type body struct {
	io.Closer
	open func() (io.Reader, error)
}

func (b *body) Read(buffer []byte) (int, error) {
	defer runtime.KeepAlive(b)

	reader, err := b.open()
	if err != nil {
		return 0, err
	}
	return reader.Read(buffer)
}

// download is a response's bytes as sent. The cause of its context is the result of all reads after
// its end, because WASI reports a failure only once.
type download struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	lock   sync.Mutex
	owner  *types.IncomingBody
	stream *types.InputStream
}

func (d *download) Read(buffer []byte) (int, error) {
	d.lock.Lock()
	defer d.lock.Unlock()

	for d.ctx.Err() == nil && len(buffer) > 0 {
		result := d.stream.Read(uint64(len(buffer)))
		if result.IsErr() {
			d.cancel(fromStream(result.Err()))
			break
		}

		count := copy(buffer, result.Ok())
		witRuntime.Release(result.Ok())
		if count > 0 {
			return count, nil
		}
		wait(d.ctx, d.stream.Subscribe())
	}
	return 0, context.Cause(d.ctx)
}

func (d *download) Close() error {
	d.cancel(http.ErrBodyReadAfterClose)

	d.lock.Lock()
	defer d.lock.Unlock()
	d.stream.Drop()
	d.owner.Drop()
	return nil
}
