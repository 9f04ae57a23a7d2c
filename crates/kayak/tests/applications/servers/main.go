// Servers for tests: `servers chat`, and with the certificate in /tls `servers webhook` and
// `servers issuer URL`, which is the example provider of ZITADEL's certified library.
package main

import (
	"encoding/json"
	"log"
	"log/slog"
	"net/http"
	"os"

	"github.com/zitadel/oidc/v3/example/server/exampleop"
	"github.com/zitadel/oidc/v3/example/server/storage"
)

func main() {
	if os.Args[1] == "chat" {
		log.Fatal(http.ListenAndServe(":8081", http.HandlerFunc(greet)))
	}
	var handler http.Handler = http.HandlerFunc(admit)
	if os.Args[1] == "issuer" {
		url := os.Args[2]
		storage.RegisterClients(storage.WebClient("kubernetes", "secret", url+"/healthz"))
		handler = exampleop.SetupServer(url, storage.NewStorage(storage.NewUserStore(url)), slog.Default(), false)
	}
	log.Fatal(http.ListenAndServeTLS(":8443", "/tls/tls.crt", "/tls/tls.key", handler))
}

// admit allows blue objects only.
func admit(response http.ResponseWriter, request *http.Request) {
	var review struct {
		Request struct {
			UID    string
			Object struct{ Spec struct{ Colour string } }
		}
	}
	err := json.NewDecoder(request.Body).Decode(&review)
	verdict := map[string]any{"uid": review.Request.UID, "allowed": err == nil && review.Request.Object.Spec.Colour == "blue"}
	response.Header().Set("Content-Type", "application/json")
	log.Print(json.NewEncoder(response).Encode(map[string]any{"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": verdict}))
}

// greet upgrades the connection, with the first message in the same packet.
func greet(response http.ResponseWriter, _ *http.Request) {
	connection, _, err := http.NewResponseController(response).Hijack()
	if err != nil {
		log.Fatal(err)
	}
	defer connection.Close()
	log.Print(connection.Write([]byte("HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\ngreeting\n")))
}
