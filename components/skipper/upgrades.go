package main

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"strings"
)

type routedKey struct{}

// withUpgrades lets Skipper only route WebSockets, and Go's proxy carry them.
// Skipper would lose a first message that arrives together with the headers.
func withUpgrades(skipper http.Handler) http.Handler {
	return http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		var routed http.Request
		// After an upgrade to h2c, further requests would bypass the routes.
		if strings.EqualFold(request.Header.Get("Upgrade"), "websocket") {
			trial := request.Clone(context.WithValue(request.Context(), routedKey{}, &routed))
			trial.Body = http.NoBody
			skipper.ServeHTTP(httptest.NewRecorder(), trial)
		}
		if routed.URL == nil {
			request.Header.Del("Upgrade")
			skipper.ServeHTTP(response, request)
			return
		}
		proxy := httputil.ReverseProxy{Rewrite: func(forwarded *httputil.ProxyRequest) {
			forwarded.Out.URL, forwarded.Out.Host, forwarded.Out.Header = routed.URL, routed.Host, routed.Header
		}}
		proxy.ServeHTTP(response, request)
	})
}

type capture struct{ http.RoundTripper }

func captureUpgrades(next http.RoundTripper) http.RoundTripper { return capture{next} }

func (next capture) RoundTrip(request *http.Request) (*http.Response, error) {
	if routed, found := request.Context().Value(routedKey{}).(*http.Request); found {
		*routed = *request
		return httptest.NewRecorder().Result(), nil
	}
	return next.RoundTripper.RoundTrip(request)
}
