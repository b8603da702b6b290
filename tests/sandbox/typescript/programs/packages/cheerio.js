import * as cheerio from "cheerio";

export function job({ see }) {
  const $ = cheerio.load("<ul><li class=a>Café &amp; tea<li><a href='/b'>Two</a></ul>");

  see(() => [$("li.a").text(), $("ul a[href^='/']").attr("href")]);
  see(() => $("ul").append("<li>&euro;</li>").html());
}
