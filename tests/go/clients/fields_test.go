package clients

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
)

const descriptorsPath = "../../../runtime/api/proto/descriptors.bin"

// Messages of etcd's own log and storage, which no method takes or returns.
var internal = regexp.MustCompile(
	` (authpb\.(User|Role)|etcdserverpb\.(LeaseCheckpoint(Request|Response)?|DowngradeVersionTestRequest))(\.|$)`)

// Protobuf drops unknown fields silently, so polyraft must know every field, also one that it refuses.
func TestFields(t *testing.T) {
	encoded, err := os.ReadFile(descriptorsPath)
	must(t, err)
	var set descriptorpb.FileDescriptorSet
	must(t, proto.Unmarshal(encoded, &set))
	ours, theirs := api{}, api{}
	for _, file := range set.File {
		ours.addFile(file)
	}
	for _, file := range []protoreflect.FileDescriptor{
		etcdserverpb.File_rpc_proto, mvccpb.File_kv_proto, authpb.File_auth_proto,
		v3lockpb.File_v3lock_proto, v3electionpb.File_v3election_proto,
	} {
		theirs.addFile(protodesc.ToFileDescriptorProto(file))
	}
	maps.DeleteFunc(theirs, func(item, _ string) bool { return internal.MatchString(item) })
	for _, item := range slices.Sorted(maps.Keys(theirs)) {
		if _, isKnown := ours[item]; !isKnown {
			t.Errorf("polyraft lacks %s %s", item, theirs[item])
		}
	}
	t.Logf("%d services, methods, messages, fields, enums and values compared", len(theirs))
}

// api maps each item's kind, full name and number to its type. Only the keys are compared.
type api map[string]string

func (a api) addFile(file *descriptorpb.FileDescriptorProto) {
	for _, service := range file.Service {
		name := file.GetPackage() + "." + service.GetName()
		a["service "+name] = ""
		for _, method := range service.Method {
			a["method "+name+"."+method.GetName()] = fmt.Sprintf("(%s, stream: %t) returns (%s, stream: %t)",
				method.GetInputType(), method.GetClientStreaming(), method.GetOutputType(), method.GetServerStreaming())
		}
	}
	a.addTypes(file.GetPackage(), file.MessageType, file.EnumType)
}

func (a api) addTypes(scope string, messages []*descriptorpb.DescriptorProto,
	enums []*descriptorpb.EnumDescriptorProto) {
	for _, message := range messages {
		name := scope + "." + message.GetName()
		a["message "+name] = ""
		for _, field := range message.Field {
			item := fmt.Sprintf("field %s.%s = %d", name, field.GetName(), field.GetNumber())
			a[item] = fmt.Sprintf("(%s %s%s)", field.GetLabel(), field.GetType(), field.GetTypeName())
		}
		a.addTypes(name, message.NestedType, message.EnumType)
	}
	for _, enum := range enums {
		name := scope + "." + enum.GetName()
		a["enum "+name] = ""
		for _, value := range enum.Value {
			a[fmt.Sprintf("value %s.%s = %d", name, value.GetName(), value.GetNumber())] = ""
		}
	}
}
