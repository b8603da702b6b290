// Package wasihttp sends the requests of net/http through wasi:http. It needs the additions to the
// standard library in ../_std.
package wasihttp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"time"

	wit "go.bytecodealliance.org/pkg/wit/types"
	handler "wit_component/runtime/imports/wasi_http_outgoing_handler"
	types "wit_component/runtime/imports/wasi_http_types"
)

func init() { http.RoundTripOnNode = roundTrip }

func roundTrip(t *http.Transport, dialer *net.Dialer, req *http.Request) (*http.Response, error) {
	wantsGzip := !t.DisableCompression && req.Method != http.MethodHead &&
		req.Header.Get("Accept-Encoding") == "" && req.Header.Get("Range") == ""
	source := cmp.Or[io.ReadCloser](req.Body, http.NoBody)

	if err := checkSupported(t, req); err != nil {
		source.Close()
		return nil, err
	}
	future, body, err := start(req, wantsGzip, dialer.Timeout)
	if err != nil {
		source.Close()
		return nil, err
	}
	defer future.Drop()

	// The upload may outlast the wait for the response's head.
	ctx, cancel := context.WithCancelCause(req.Context())
	headCtx, cancelHead := context.WithCancelCause(ctx)
	defer cancelHead(nil)
	go func() {
		if err := upload(ctx, source, body); err != nil {
			cancel(err)
		} else if t.ResponseHeaderTimeout > 0 {
			select {
			case <-time.After(t.ResponseHeaderTimeout):
				cancelHead(os.ErrDeadlineExceeded)
			case <-headCtx.Done():
			}
		}
	}()

	if err := wait(headCtx, future.Subscribe()); err != nil {
		cancel(err)
		return nil, err
	}
	result := future.Get().Some().Ok()
	if result.IsErr() {
		cancel(nil)
		return nil, fromCode(result.Err(), req.URL.Hostname())
	}
	return newResponse(ctx, cancel, req, result.Ok(), wantsGzip), nil
}

func checkSupported(t *http.Transport, req *http.Request) error {
	config := t.TLSClientConfig
	hasConfig := config != nil && req.URL.Scheme == "https"

	var action string
	switch {
	case hasConfig && (len(config.Certificates) > 0 || config.GetClientCertificate != nil):
		action = "present a client certificate"
	case hasConfig && (config.VerifyPeerCertificate != nil || config.VerifyConnection != nil):
		action = "inspect the server's certificate"
	case req.Header.Get("Upgrade") != "":
		action = "upgrade a connection"
	case len(req.Trailer) > 0:
		action = "send trailers"
	default:
		return nil
	}
	return fmt.Errorf("%w: a hosted agent cannot %s", errors.ErrUnsupported, action)
}

func newFields(req *http.Request, wantsGzip bool) (*types.Fields, error) {
	header := req.Header.Clone()
	header.Del("Content-Length")
	if req.ContentLength > 0 {
		header.Set("Content-Length", strconv.FormatInt(req.ContentLength, 10))
	}
	if _, isSet := header["User-Agent"]; !isSet {
		header.Set("User-Agent", "Go-http-client/1.1")
	}
	if wantsGzip {
		header.Set("Accept-Encoding", "gzip")
	}

	fields := types.MakeFields()
	for name, values := range header {
		for _, value := range values {
			// The node owns the connection, and sets headers such as Connection itself.
			result := fields.Append(name, []byte(value))
			if result.IsErr() && result.Err().Tag() != types.HeaderError_Forbidden {
				fields.Drop()
				return nil, fmt.Errorf("invalid header %q", name)
			}
		}
	}
	return fields, nil
}

func start(
	req *http.Request, wantsGzip bool, connectTimeout time.Duration,
) (*types.FutureIncomingResponse, *types.OutgoingBody, error) {
	fields, err := newFields(req, wantsGzip)
	if err != nil {
		return nil, nil, err
	}
	scheme := types.MakeSchemeHttp()
	if req.URL.Scheme == "https" {
		scheme = types.MakeSchemeHttps()
	}

	request := types.MakeOutgoingRequest(fields)
	if request.SetMethod(types.MakeMethodOther(cmp.Or(req.Method, http.MethodGet))).IsErr() ||
		request.SetScheme(wit.Some(scheme)).IsErr() ||
		request.SetAuthority(wit.Some(req.URL.Host)).IsErr() ||
		request.SetPathWithQuery(wit.Some(req.URL.RequestURI())).IsErr() {
		request.Drop()
		return nil, nil, errors.New("the method or URL is invalid or too long")
	}
	options := types.MakeRequestOptions()
	if connectTimeout > 0 {
		options.SetConnectTimeout(wit.Some(uint64(connectTimeout)))
	}

	body := request.Body().Ok()
	future := handler.Handle(request, wit.Some(options))
	if future.IsErr() {
		body.Drop()
		return nil, nil, fromCode(future.Err(), req.URL.Hostname())
	}
	return future.Ok(), body, nil
}

func upload(ctx context.Context, source io.ReadCloser, body *types.OutgoingBody) error {
	defer source.Close()
	// Dropping an unfinished body aborts the request.
	defer body.Drop()

	stream := body.Write().Ok()
	_, err := io.Copy(writer{ctx, stream}, source)
	stream.Drop()
	if errors.Is(err, io.EOF) {
		// The node has stopped reading, and the response says why.
		return nil
	}
	if err != nil {
		return err
	}

	if result := types.OutgoingBodyFinish(body, wit.None[*types.Fields]()); result.IsErr() {
		return fromCode(result.Err(), "")
	}
	return nil
}

type writer struct {
	ctx    context.Context
	stream *types.OutputStream
}

func (w writer) Write(data []byte) (written int, err error) {
	for written < len(data) && err == nil {
		room := w.stream.CheckWrite()
		if room.IsErr() {
			return written, fromStream(room.Err())
		}
		if room.Ok() == 0 {
			err = wait(w.ctx, w.stream.Subscribe())
			continue
		}

		part := data[written:min(written+int(room.Ok()), len(data))]
		if result := w.stream.Write(part); result.IsErr() {
			return written, fromStream(result.Err())
		}
		written += len(part)
	}
	return written, err
}
