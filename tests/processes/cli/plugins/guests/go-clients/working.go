//go:build wasip1

// An agent that uses net/http and files. Its input is a command and an argument, and it answers with
// the result or the error.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"strings"
	"syscall"
	"testing/iotest"
	"time"

	wit "go.bytecodealliance.org/pkg/wit/types"
	working "wit_component/quorate_agent_working"
	types "wit_component/quorate_common_types"
)

const brief = 200 * time.Millisecond

func text(resp *http.Response, err error) (string, error) {
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return fmt.Sprint(resp.StatusCode, " ", string(body)), err
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func getWith(transport *http.Transport, url string) (string, error) {
	req := must(http.NewRequest("GET", url, nil))
	req.Header.Set("X-Name", "owl")
	return text((&http.Client{Transport: transport, Timeout: time.Minute}).Do(req))
}

func run(command, arg string) (any, error) {
	switch command {
	case "get":
		return text(http.Get(arg))
	case "transport":
		dialer := &net.Dialer{Timeout: time.Minute}
		config := &tls.Config{MinVersion: tls.VersionTLS12}
		return getWith(&http.Transport{DialContext: dialer.DialContext, TLSClientConfig: config}, arg)
	case "guarded-dialer":
		dialer := &net.Dialer{Control: func(string, string, syscall.RawConn) error { return nil }}
		return getWith(&http.Transport{DialContext: dialer.DialContext}, arg)
	case "client-certificate":
		config := &tls.Config{Certificates: []tls.Certificate{{}}}
		return getWith(&http.Transport{TLSClientConfig: config}, arg)
	case "header-timeout":
		return getWith(&http.Transport{ResponseHeaderTimeout: brief}, arg)
	case "timeout":
		return text((&http.Client{Timeout: brief}).Get(arg))
	case "cancel":
		ctx, cancel := context.WithCancel(context.Background())
		time.AfterFunc(brief, cancel)
		return text(http.DefaultClient.Do(must(http.NewRequestWithContext(ctx, "GET", arg, nil))))
	case "post-empty":
		return text(http.Post(arg, "text/plain", nil))
	case "post":
		return text(http.Post(arg, "text/plain", strings.NewReader(strings.Repeat("owl", 1e6))))
	case "post-broken":
		return text(http.Post(arg, "text/plain", iotest.ErrReader(errors.New("out of biscuits"))))
	case "upload":
		reader, writer := io.Pipe()
		go func() {
			io.WriteString(writer, "one")
			must(text(http.Get(arg + "/meet/2")))
			io.WriteString(writer, "two")
			writer.Close()
		}()
		request := must(http.NewRequest("POST", arg+"/lockstep", reader))
		request.Header.Set("Quorate-Upload", "stream")
		return text(http.DefaultClient.Do(request))
	case "download":
		lines := bufio.NewReader(must(http.Get(arg + "/lockstep")).Body)
		first := must(lines.ReadString('\n'))
		must(text(http.Get(arg + "/meet/2")))
		return first + string(must(io.ReadAll(lines))), nil
	case "count":
		return io.Copy(io.Discard, must(http.Get(arg)).Body)
	case "parallel":
		answers := make(chan string)
		for range 3 {
			go func() { answers <- must(text(http.Get(arg))) }()
		}
		return []string{<-answers, <-answers, <-answers}, nil
	case "abandon":
		for range 600 {
			must(http.Get(arg))
			runtime.GC()
		}
		return "collected", nil
	case "httptest":
		server := httptest.NewServer(http.NotFoundHandler())
		defer server.Close()
		return text(http.Get(server.URL))
	case "dial":
		return net.Dial("tcp", arg)
	case "dial-tcp":
		return net.DialTCP("tcp", nil, must(net.ResolveTCPAddr("tcp", arg)))
	case "temp":
		file := must(os.CreateTemp("", "probe"))
		must(file.WriteString(arg))
		return string(must(os.ReadFile(file.Name()))), errors.Join(file.Close(), os.Remove(file.Name()))
	case "read":
		contents, err := os.ReadFile(arg)
		return string(contents), err
	case "args":
		return os.Args[1:], nil
	}
	panic("unknown command")
}

// kind classifies an error as a caller would.
func kind(err error) string {
	for name, target := range map[string]error{
		"cancelled":   context.Canceled,
		"cut":         io.ErrUnexpectedEOF,
		"denied":      os.ErrPermission,
		"refused":     syscall.ECONNREFUSED,
		"unsupported": errors.ErrUnsupported,
	} {
		if errors.Is(err, target) {
			return name
		}
	}
	switch {
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return "untrusted"
	case os.IsTimeout(err):
		return "timeout"
	}
	return "other"
}

func Describe() working.Descriptor {
	return working.Descriptor{Name: "probe", Capabilities: []string{"probe"}}
}

func Handle(work working.Work) wit.Result[working.Payload, types.Fault] {
	command, arg, _ := strings.Cut(string(work.Input.Inline()), " ")
	answer, err := run(command, arg)
	if err != nil {
		answer = fmt.Sprint(kind(err), ": ", err)
	}
	return wit.Ok[working.Payload, types.Fault](working.MakePayloadInline(fmt.Append(nil, answer)))
}
