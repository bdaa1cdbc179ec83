// Tests grpc-java against one member: `Client.java okhttp|netty HOST:PORT`. Throws on failure.
// Messages are built from field numbers to avoid depending on a protobuf compiler.

import com.google.protobuf.ByteString;
import com.google.protobuf.UnknownFieldSet;
import io.grpc.*;
import io.grpc.netty.NettyChannelBuilder;
import io.grpc.okhttp.OkHttpChannelBuilder;
import io.grpc.stub.ClientCalls;

final MethodDescriptor.Marshaller<UnknownFieldSet> FIELDS =
    new MethodDescriptor.Marshaller<>() {
      public InputStream stream(UnknownFieldSet message) {
        return message.toByteString().newInput();
      }

      public UnknownFieldSet parse(InputStream bytes) {
        try {
          return UnknownFieldSet.parseFrom(bytes);
        } catch (IOException error) {
          throw new UncheckedIOException(error);
        }
      }
    };
ManagedChannel channel;

/** A message whose fields 1, 2 and so on have these bytes. */
UnknownFieldSet message(ByteString... values) {
  var message = UnknownFieldSet.newBuilder();
  for (int at = 0; at < values.length; at++) {
    message.mergeLengthDelimitedField(at + 1, values[at]);
  }
  return message.build();
}

ByteString field(UnknownFieldSet message, int number) {
  return message.getField(number).getLengthDelimitedList().getFirst();
}

ClientCall<UnknownFieldSet, UnknownFieldSet> call(String name, String compression) {
  var type = MethodDescriptor.MethodType.UNKNOWN;
  var method = MethodDescriptor.newBuilder(FIELDS, FIELDS).setType(type);
  var options = CallOptions.DEFAULT.withDeadlineAfter(Duration.ofMinutes(1));
  var path = "etcdserverpb." + name;
  return channel.newCall(
      method.setFullMethodName(path).build(), options.withCompression(compression));
}

void check(boolean holds, String what) {
  if (!holds) throw new AssertionError(what);
  IO.println("ok: " + what);
}

void run(String compression) throws Exception {
  var key = ByteString.copyFromUtf8(UUID.randomUUID().toString());
  var watch = call("Watch/Watch", compression);
  var events = ClientCalls.blockingServerStreamingCall(watch, message(message(key).toByteString()));
  check(events.next().hasField(3), compression + ": a watch is created");
  for (int bytes : new int[] {1, 70_000, 1_500_000}) {
    var noise = new byte[bytes];
    new Random(bytes).nextBytes(noise);
    var value = ByteString.copyFrom(noise);
    ClientCalls.blockingUnaryCall(call("KV/Put", compression), message(key, value));
    var range = ClientCalls.blockingUnaryCall(call("KV/Range", compression), message(key));
    var found = field(range, 2);
    check(field(UnknownFieldSet.parseFrom(found), 5).equals(value), bytes + " bytes are read");
    var event = UnknownFieldSet.parseFrom(field(events.next(), 11));
    check(field(event, 2).equals(found), bytes + " bytes are watched");
  }
  watch.cancel("done", null);
  var puts = new ArrayList<Future<UnknownFieldSet>>();
  var value = ByteString.copyFrom(new byte[20_000]);
  for (int count = 0; count < 300; count++) {
    puts.add(ClientCalls.futureUnaryCall(call("KV/Put", compression), message(key, value)));
  }
  var headers = new HashSet<ByteString>();
  for (var put : puts) headers.add(field(put.get(), 1));
  check(headers.size() == 300, "300 puts at once");
  var tooLong = message(key, ByteString.copyFrom(new byte[3_000_000]));
  var refused = ClientCalls.futureUnaryCall(call("KV/Put", compression), tooLong);
  try {
    refused.get();
    check(false, "a long put is refused");
  } catch (ExecutionException error) {
    var code = Status.fromThrowable(error).getCode();
    check(code == Status.Code.RESOURCE_EXHAUSTED, "a long put is refused with " + code);
  }
}

void main(String[] words) throws Exception {
  ManagedChannelBuilder<?> builder =
      words[0].equals("okhttp")
          ? OkHttpChannelBuilder.forTarget(words[1])
          : NettyChannelBuilder.forTarget(words[1]);
  channel = builder.usePlaintext().build();
  try {
    run("identity");
    run("gzip");
  } finally {
    channel.shutdownNow();
  }
}
