// Replaces each code block in Mermaid's language with its diagram.
for (const block of document.querySelectorAll(".highlight-mermaid")) {
  block.textContent = block.querySelector("pre").textContent;
  block.className = "mermaid";
  block.style.background = "white"; // the diagrams have dark lines, also in the dark theme
}
mermaid.initialize({ startOnLoad: false });
mermaid.run();
