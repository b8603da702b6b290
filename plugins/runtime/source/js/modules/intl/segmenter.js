import { Segmenter as Portable } from "@formatjs/intl-segmenter";
import { resolveLocale, supportedLocalesOf } from "intl/locales";
import "intl/tags";

import { refusal } from "../../guest/errors.js";

// ICU finds the words of Thai, Lao, Burmese, Khmer, Japanese and Chinese with dictionaries.
const NEEDS_DICTIONARY = /[\u0e00-\u0eff\u1000-\u109f\u1780-\u17ff\u3040-\u30ff\u3400-\u9fff]/;

export class Segmenter {
  static supportedLocalesOf = supportedLocalesOf;

  #locale;
  #portable;

  constructor(locales, options) {
    this.#locale = resolveLocale("Segmenter", locales).locale;
    // For sentences, FormatJS knows abbreviations that Node.js does not.
    if (options?.granularity === "sentence") throw refusal("the granularity sentence of Intl.Segmenter");
    this.#portable = new Portable("en", options);
  }

  segment(text) {
    const isByWord = this.resolvedOptions().granularity === "word";
    if (isByWord && NEEDS_DICTIONARY.test(text)) throw refusal("the dictionaries with which Intl.Segmenter finds the words of this script");
    return this.#portable.segment(text);
  }

  resolvedOptions() {
    return { ...this.#portable.resolvedOptions(), locale: this.#locale };
  }
}
