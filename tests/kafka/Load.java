// The load of bench.py: one JVM, which stays warm, runs Kafka's producer for each line of its input.
//
//     in:  TOPIC RECORD_BYTES RATE LEAD_SECONDS SECONDS BYTES_MAX KEY=VALUE...      (rate 0: as fast as it can)
//     out: "begin" and "end" around the measured span, then one line of JSON when every record is answered
//
// Records have no key, as in Kafka's ProducerPerformance. Throughput counts the answers within the span. Latency is of
// the records sent within it; with a rate it counts from when a record was due, so a stall cannot hide.

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.Locale;
import java.util.Properties;
import java.util.Random;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import org.HdrHistogram.Histogram;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

public final class Load {
    private static final long SECOND = 1_000_000_000L;

    private final String topic;
    private final byte[] value;
    private final long rate;
    private final long leadNanos;
    private final long spanNanos;
    private final long recordsMax;
    private final Properties settings = new Properties();

    // Only the producer's own thread records latencies.
    private final Histogram latencyMicros = new Histogram(3);
    private final AtomicLong acknowledged = new AtomicLong();
    private final AtomicLong errors = new AtomicLong();
    private long sent;

    public static void main(String[] arguments) throws IOException {
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            new Load(line.split(" ")).run();
        }
    }

    private Load(String[] words) {
        topic = words[0];
        value = new byte[Integer.parseInt(words[1])];
        new Random(1).nextBytes(value);
        rate = Long.parseLong(words[2]);
        leadNanos = (long) (Double.parseDouble(words[3]) * SECOND);
        spanNanos = (long) (Double.parseDouble(words[4]) * SECOND);
        recordsMax = Long.parseLong(words[5]) / value.length;
        for (int at = 6; at < words.length; at++) {
            String[] setting = words[at].split("=", 2);
            settings.put(setting[0], setting[1]);
        }
    }

    private void run() {
        long answers;
        long nanos;
        try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            producer.partitionsFor(topic);
            send(producer, leadNanos, recordsMax / 3, false);
            System.out.println("begin");
            long before = acknowledged.get();
            long began = System.nanoTime();
            send(producer, spanNanos, recordsMax, true);
            answers = acknowledged.get() - before;
            nanos = System.nanoTime() - began;
            System.out.println("end");
        }
        System.out.printf(
                Locale.ROOT,
                "{\"acknowledged\": %d, \"errors\": %d, \"per_second\": %.1f, \"p50_ms\": %.2f, \"p99_ms\": %.2f}%n",
                acknowledged.get(),
                errors.get(),
                answers * (double) SECOND / nanos,
                latencyMicros.getValueAtPercentile(50) / 1000.0,
                latencyMicros.getValueAtPercentile(99) / 1000.0);
    }

    private void send(KafkaProducer<byte[], byte[]> producer, long nanos, long sentMax, boolean measured) {
        long began = System.nanoTime();
        for (long count = 0, now = began; now - began < nanos && sent < sentMax; count++, sent++) {
            now = System.nanoTime();
            long due = rate == 0 ? now : began + count * SECOND / rate;
            for (; now < due; now = System.nanoTime()) {
                LockSupport.parkNanos(due - now);
            }
            producer.send(new ProducerRecord<>(topic, value), (metadata, error) -> answered(due, measured, error));
        }
    }

    private void answered(long due, boolean measured, Exception error) {
        if (error != null) {
            if (errors.getAndIncrement() == 0) {
                error.printStackTrace();
            }
            return;
        }
        acknowledged.incrementAndGet();
        if (measured) {
            latencyMicros.recordValue((System.nanoTime() - due) / 1000);
        }
    }
}
