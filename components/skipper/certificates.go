package main

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"sync"
	"time"

	core "k8s.io/api/core/v1"
)

// certificates has the keys of `hostKeys`.
type certificates map[string]*tls.Certificate

func newCertificates(objects *objects) (*certificates, []problem) {
	byHost, problems := certificates{}, []problem(nil)
	for _, ingress := range objects.ingresses {
		for _, entry := range ingress.Spec.TLS {
			// Such hosts use the certificate of another Ingress.
			if entry.SecretName == "" {
				continue
			}
			var data map[string][]byte
			if secret := objects.secrets[ingress.Namespace+"/"+entry.SecretName]; secret != nil {
				data = secret.Data
			}
			certificate, err := tls.X509KeyPair(data[core.TLSCertKey], data[core.TLSPrivateKeyKey])
			if err != nil {
				message := fmt.Sprintf("`%s` is no Secret of the type kubernetes.io/tls with a certificate and its key: %v", entry.SecretName, err)
				problems = append(problems, problem{ingress, reasonCertificate, message})
				continue
			}
			hosts := entry.Hosts
			if len(hosts) == 0 {
				hosts = []string{""}
			}
			for _, host := range hosts {
				byHost[host] = cmp.Or(byHost[host], &certificate)
			}
		}
	}
	return &byHost, problems
}

func (byHost certificates) find(host string) *tls.Certificate {
	for _, key := range hostKeys(host) {
		if certificate := byHost[key]; certificate != nil {
			return certificate
		}
	}
	return selfSigned()
}

// selfSigned lets clients report an untrusted certificate instead of a failed handshake.
var selfSigned = sync.OnceValue(func() *tls.Certificate {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	check(err)
	template := &x509.Certificate{
		Subject:   pkix.Name{CommonName: "no Ingress has a certificate for this host"},
		NotBefore: time.Now().Add(-time.Hour),
		NotAfter:  time.Now().AddDate(10, 0, 0),
	}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	check(err)
	return &tls.Certificate{Certificate: [][]byte{certificate}, PrivateKey: key}
})
