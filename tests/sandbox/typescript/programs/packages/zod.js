import * as z from "zod";

export function job({ see }) {
  const order = z.object({
    amount: z.coerce.number().int().positive(),
    email: z.email(),
    link: z.url(),
    mood: z.emoji().optional(),
    name: z.string().trim().default("nobody"),
  });

  see(() =>
    order.parse({ amount: "3", email: "ann@example.org", link: "https://example.org", mood: "😀" }),
  );
  see(() =>
    z.prettifyError(order.safeParse({ amount: 0, email: "ann", link: "x", mood: "a" }).error),
  );
  see(() => z.toJSONSchema(order.omit({ mood: true })));
}
