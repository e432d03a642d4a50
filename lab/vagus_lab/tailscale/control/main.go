// Coordination server, DERP relay and STUN server for the tailscaleds of a test, made of Tailscale's own test parts.
// Usage: control ADDRESS FOLDER. Coordination answers on port 8080, DERP (and clients that insist on TLS) on 443, STUN on
// 3478. Every route that a node advertises is approved, unless FOLDER has a file NODE.unapproved. The date in NODE.expiry
// is when the node's key expires. NODE.acl replaces the node's packet filter with a JSON list of tailcfg.FilterRule. From
// then on, the node gets no other updates, because the test server cannot combine them with a custom filter.
//
// The tailnet has MagicDNS, and Tailscale's default policy in the expanded form that real servers send.
//
// NODE.hidden lists the names of the peers that are left out of the node's network map. Once this file exists, even if it
// is empty, the node gets all updates again. While NODE.deleted exists, the node's requests for a map get no answer.
package main

import (
	"context"
	"encoding/json"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"tailscale.com/derp/derpserver"
	"tailscale.com/net/stunserver"
	"tailscale.com/tailcfg"
	"tailscale.com/tstest/integration/testcontrol"
	"tailscale.com/types/key"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func exists(file string) bool {
	_, err := os.Stat(file)
	return err == nil
}

// customMap returns the node's whole network map without the hidden peers, and with the filter in acl if there is one.
func customMap(control *testcontrol.Server, node key.NodePublic, hidden []string, acl []byte) *tailcfg.MapResponse {
	update, err := control.MapResponse(&tailcfg.MapRequest{NodeKey: node})
	check(err)
	if update == nil {
		return nil
	}
	update.Peers = slices.DeleteFunc(update.Peers, func(peer *tailcfg.Node) bool {
		isHidden := slices.Contains(hidden, peer.Hostinfo.Hostname())
		if isHidden {
			// Clients take an empty list of peers to mean that nothing has changed.
			update.PeersRemoved = append(update.PeersRemoved, peer.ID)
		}
		return isHidden
	})
	slices.SortFunc(update.UserProfiles, func(a, b tailcfg.UserProfile) int { return int(a.ID - b.ID) })
	if len(acl) > 0 {
		update.PacketFilter = nil
		check(json.Unmarshal(acl, &update.PacketFilter))
	}
	return update
}

// setDefaultPolicy lets Tailscale's address ranges and all approved routes reach everything. The test server builds each
// filter from FilterAllowAll and sets the first rule's source to "*", so that rule gets no destination.
func setDefaultPolicy(approved map[key.NodePublic][]netip.Prefix) {
	sources := []string{"100.64.0.0-100.115.91.255", "100.115.94.0-100.127.255.255", "fd7a:115c:a1e0::/48"}
	for _, routes := range approved {
		for _, route := range routes {
			if route.Bits() > 0 {
				sources = append(sources, route.String())
			}
		}
	}
	slices.Sort(sources)
	everything := []tailcfg.NetPortRange{{IP: "*", Ports: tailcfg.PortRangeAny}}
	tailcfg.FilterAllowAll = []tailcfg.FilterRule{{}, {SrcIPs: sources, DstPorts: everything}}
}

func main() {
	const domain = "tail0000.ts.net"
	setDefaultPolicy(nil)
	address, folder := os.Args[1], os.Args[2]
	quiet := func(string, ...any) {}

	relay := tailcfg.DERPNode{
		Name: "lab", RegionID: 1, HostName: address, IPv4: address, IPv6: "none",
		STUNPort: 3478, DERPPort: 443, InsecureForTests: true,
	}
	region := &tailcfg.DERPRegion{RegionID: 1, RegionCode: "lab", Nodes: []*tailcfg.DERPNode{&relay}}
	control := &testcontrol.Server{
		Logf:            quiet,
		ExplicitBaseURL: "http://" + address + ":8080",
		AllOnline:       true,
		MagicDNSDomain:  domain,
		DNSConfig:       &tailcfg.DNSConfig{Proxied: true, Domains: []string{domain}},
		DERPMap:         &tailcfg.DERPMap{Regions: map[int]*tailcfg.DERPRegion{1: region}},
	}

	// The last custom map that each node was sent, as JSON. A node that reconnects needs its map again.
	var sent sync.Map
	control.HoldMapRequest = func(request *tailcfg.MapRequest) func() {
		node := control.Node(request.NodeKey)
		for node != nil && exists(filepath.Join(folder, node.Hostinfo.Hostname()+".deleted")) {
			time.Sleep(time.Second)
		}
		if request.Stream {
			time.AfterFunc(time.Second, func() { sent.Delete(request.NodeKey) })
		}
		return nil
	}

	stun := stunserver.New(context.Background())
	check(stun.Listen(address + ":3478"))
	go stun.Serve()

	derp := derpserver.Handler(derpserver.New(key.NewNode(), quiet))
	secure := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/derp") {
			derp.ServeHTTP(w, r)
		} else {
			control.ServeHTTP(w, r)
		}
	}))
	secure.Listener.Close()
	listener, err := net.Listen("tcp", address+":443")
	check(err)
	secure.Listener = listener
	secure.StartTLS()

	go func() {
		approved := map[key.NodePublic][]netip.Prefix{}
		filters := map[key.NodePublic]string{}
		for range time.Tick(time.Second) {
			for _, node := range control.AllNodes() {
				file := filepath.Join(folder, node.Hostinfo.Hostname())
				routes := node.Hostinfo.RoutableIPs().AsSlice()
				if exists(file + ".unapproved") {
					routes = nil
				}
				// Each call sends every node a new map.
				if !slices.Equal(routes, approved[node.Key]) {
					approved[node.Key] = routes
					setDefaultPolicy(approved)
					control.SetSubnetRoutes(node.Key, routes)
				}
				date, _ := os.ReadFile(file + ".expiry")
				expiry, _ := time.Parse(time.RFC3339, string(date))
				if !node.KeyExpiry.Equal(expiry) {
					node.KeyExpiry = expiry
					control.UpdateNode(node)
				}
				acl, _ := os.ReadFile(file + ".acl")
				if hidden, err := os.ReadFile(file + ".hidden"); err == nil {
					update := customMap(control, node.Key, strings.Fields(string(hidden)), acl)
					text, _ := json.Marshal(update)
					last, _ := sent.Load(node.Key)
					if update == nil || last == string(text) || exists(file+".deleted") {
						continue
					}
					// The test server's clock stands in 2020, and at that date clients do not drop expired peers.
					now := time.Now()
					update.ControlTime = &now
					if control.AddRawMapResponse(node.Key, update) {
						sent.Store(node.Key, string(text))
					}
				} else if len(acl) > 0 && string(acl) != filters[node.Key] {
					var update tailcfg.MapResponse
					check(json.Unmarshal(acl, &update.PacketFilter))
					if control.AddRawMapResponse(node.Key, &update) {
						filters[node.Key] = string(acl)
					}
				}
			}
		}
	}()
	check(http.ListenAndServe(address+":8080", control))
}
