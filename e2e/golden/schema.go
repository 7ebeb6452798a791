package golden

import (
	"cmp"
	"fmt"
	"testing"

	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
)

// Schema checks that a protobuf file keeps its methods, and the numbers and types of its fields and constants. The golden file has
// their names too, because exchanged numbers would go unnoticed otherwise. After a mere rename, edit the golden file.
func Schema(t testing.TB, name string, file protoreflect.FileDescriptor) {
	t.Helper()
	described := protodesc.ToFileDescriptorProto(file)
	s := schema{}
	s.add("", described.MessageType, described.EnumType)
	for _, service := range described.Service {
		for _, m := range service.Method {
			path := fmt.Sprintf("/%s.%s/%s", file.Package(), service.GetName(), m.GetName())
			s[path] = fmt.Sprintf("takes %s (stream: %t), returns %s (stream: %t)",
				m.GetInputType(), m.GetClientStreaming(), m.GetOutputType(), m.GetServerStreaming())
		}
	}
	JSON(t, name, s)
}

// schema describes each method, field and constant, by its name.
type schema map[string]string

func (s schema) add(prefix string, messages []*descriptorpb.DescriptorProto, enums []*descriptorpb.EnumDescriptorProto) {
	for _, message := range messages {
		inner := prefix + message.GetName() + "."
		for _, f := range message.Field {
			s[inner+f.GetName()] = fmt.Sprintf("%d %v %s", f.GetNumber(), f.GetLabel(), cmp.Or(f.GetTypeName(), f.GetType().String()))
		}
		s.add(inner, message.NestedType, message.EnumType)
	}
	for _, enum := range enums {
		for _, value := range enum.Value {
			s[prefix+enum.GetName()+"."+value.GetName()] = fmt.Sprint(value.GetNumber())
		}
	}
}
