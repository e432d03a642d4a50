// flannel's own backends and iptables rules, embedded as k3s embeds them. Leases are files in a folder that all nodes
// share, in place of Kubernetes' Nodes.
// Usage: flannel CONFIG SUBNET INTERFACE LEASES SUBNET_FILE. CONFIG is flannel's net-conf.json.
package main

import (
	"context"
	"encoding/json"
	"log"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/flannel-io/flannel/pkg/backend"
	_ "github.com/flannel-io/flannel/pkg/backend/extension"
	_ "github.com/flannel-io/flannel/pkg/backend/vxlan"
	"github.com/flannel-io/flannel/pkg/ip"
	"github.com/flannel-io/flannel/pkg/lease"
	"github.com/flannel-io/flannel/pkg/subnet"
	"github.com/flannel-io/flannel/pkg/trafficmngr/iptables"
)

// The tests never remove flannel's rules, and each check of them starts a dozen programs.
const resyncSeconds = 3600

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

type entry struct {
	Subnet ip.IP4Net
	Attrs  lease.LeaseAttrs
}

func (e entry) lease() lease.Lease {
	return lease.Lease{EnableIPv4: true, Subnet: e.Subnet, Attrs: e.Attrs}
}

type folder struct {
	subnet.Manager
	path   string
	own    ip.IP4Net
	config *subnet.Config
}

func (f folder) file() string { return filepath.Join(f.path, f.own.IP.String()+".json") }

func (f folder) GetNetworkConfig(context.Context) (*subnet.Config, error) { return f.config, nil }

// As from the Node's annotation: the device keeps its MAC address across restarts.
func (f folder) GetStoredMacAddresses(context.Context) (string, string) {
	var stored struct {
		Attrs struct{ BackendData struct{ VtepMAC string } }
	}
	text, _ := os.ReadFile(f.file())
	_ = json.Unmarshal(text, &stored)
	return stored.Attrs.BackendData.VtepMAC, ""
}

func (f folder) AcquireLease(_ context.Context, attrs *lease.LeaseAttrs) (*lease.Lease, error) {
	own := entry{f.own, *attrs}
	text, err := json.Marshal(&own)
	check(err)
	check(os.WriteFile(f.file()+".new", text, 0o644))
	acquired := own.lease()
	return &acquired, os.Rename(f.file()+".new", f.file())
}

func (f folder) WatchLeases(_ context.Context, results chan []lease.LeaseWatchResult) error {
	seen := map[string]string{}
	for ; ; time.Sleep(time.Second) {
		files, _ := filepath.Glob(filepath.Join(f.path, "*.json"))
		for _, file := range files {
			text, err := os.ReadFile(file)
			check(err)
			if seen[file] != string(text) {
				seen[file] = string(text)
				var found entry
				check(json.Unmarshal(text, &found))
				added := lease.Event{Type: lease.EventAdded, Lease: found.lease()}
				results <- []lease.LeaseWatchResult{{Events: []lease.Event{added}}}
			}
		}
	}
}

func main() {
	ctx := context.Background()
	config, err := subnet.ParseConfig(os.Args[1])
	check(err)
	_, own, err := net.ParseCIDR(os.Args[2])
	check(err)
	device, err := net.InterfaceByName(os.Args[3])
	check(err)
	addresses, err := ip.GetInterfaceIP4Addrs(device)
	check(err)

	leases := folder{path: os.Args[4], own: ip.FromIPNet(own), config: config}
	outer := backend.ExternalInterface{Iface: device, IfaceName: device.Name, IfaceAddr: addresses[0], ExtAddr: addresses[0]}
	chosen, err := backend.NewManager(ctx, leases, &outer).GetBackend(config.BackendType)
	check(err)
	network, err := chosen.RegisterNetwork(ctx, new(sync.WaitGroup), config)
	check(err)

	var rules iptables.IPTablesManager
	var no6 ip.IP6Net
	check(rules.Init(ctx))
	check(rules.SetupAndEnsureMasqRules(
		ctx, config.Network, leases.own, config.Network, no6, no6, no6, network.Lease(), resyncSeconds, false))
	rules.SetupAndEnsureForwardRules(ctx, config.Network, no6, resyncSeconds)
	check(subnet.WriteSubnetFile(os.Args[5], config, true, leases.own, no6, network.MTU()))
	network.Run(ctx)
}
